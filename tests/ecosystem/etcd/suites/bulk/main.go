// Command bulk writes many keys with values that do not compress, or lists them in pages and checks every value.
//
// Usage: bulk load|list ENDPOINTS KEYS VALUE_BYTES
//
// etcd's own benchmark gives all keys the same value, and keeps a whole list in memory.
package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix     = "/registry/bulk/"
	writers    = 16
	keysPerTxn = 32
	keysInPage = 10_000
)

// key returns a key of 32 bytes.
func key(number int) string {
	return fmt.Sprintf("%s%017d", prefix, number)
}

func value(number, size int) []byte {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], uint64(number))
	made := make([]byte, size)
	// This reader never fails.
	_, _ = rand.NewChaCha8(seed).Read(made)
	return made
}

func load(client *clientv3.Client, keys, size int) {
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			for first := writer * keysPerTxn; first < keys; first += writers * keysPerTxn {
				var puts []clientv3.Op
				for number := first; number < min(first+keysPerTxn, keys); number++ {
					puts = append(puts, clientv3.OpPut(key(number), string(value(number, size))))
				}
				if _, err := client.Txn(context.Background()).Then(puts...).Commit(); err != nil {
					log.Fatalf("cannot put key %d: %v", first, err)
				}
			}
		})
	}
	running.Wait()
}

// list reads all pages at one revision, as Kubernetes does.
func list(client *clientv3.Client, keys, size int) {
	var revision int64
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	for number := 0; number < keys; {
		page, err := client.Get(context.Background(), key(number), end, clientv3.WithLimit(keysInPage), clientv3.WithRev(revision))
		if err != nil {
			log.Fatalf("cannot list from key %d: %v", number, err)
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		if page.Count != int64(keys-number) {
			log.Fatalf("%d keys remain from key %d on, instead of %d", page.Count, number, keys-number)
		}
		for _, kv := range page.Kvs {
			if string(kv.Key) != key(number) || !bytes.Equal(kv.Value, value(number, size)) {
				log.Fatalf("the key %q is not key %d, or has another value", kv.Key, number)
			}
			number++
		}
	}
}

func number(text string) int {
	parsed, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return parsed
}

func main() {
	commands := map[string]func(*clientv3.Client, int, int){"load": load, "list": list}
	if len(os.Args) != 5 || commands[os.Args[1]] == nil {
		log.Fatal("usage: bulk load|list ENDPOINTS KEYS VALUE_BYTES")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[2], ",")})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	commands[os.Args[1]](client, number(os.Args[3]), number(os.Args[4]))
}
