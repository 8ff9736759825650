// Command handover measures how often etcd's concurrency.Mutex changes hands, and the time from a put to its event.
//
// Usage: handover URLS
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	contentionTime = 3 * time.Second
	puts           = 300
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: handover URLS")
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")})
	check(err)
	for _, contenders := range []int{2, 16} {
		fmt.Printf("%d contenders: %.0f hand-overs per second\n", contenders, handOverRate(ctx, client, contenders))
	}
	delays := eventDelays(ctx, client)
	fmt.Printf("from put to event: p50 %v, p99 %v\n", delays[puts/2], delays[puts*99/100])
}

func handOverRate(ctx context.Context, client *clientv3.Client, contenders int) float64 {
	var group sync.WaitGroup
	var turns, holders atomic.Int64
	began := time.Now()
	for range contenders {
		group.Go(func() {
			session, err := concurrency.NewSession(client)
			check(err)
			defer session.Close()
			mutex := concurrency.NewMutex(session, "handover/lock")
			for time.Since(began) < contentionTime {
				check(mutex.Lock(ctx))
				if holders.Add(1) != 1 {
					log.Fatal("the lock has two holders")
				}
				turns.Add(1)
				holders.Add(-1)
				check(mutex.Unlock(ctx))
			}
		})
	}
	group.Wait()
	return float64(turns.Load()) / time.Since(began).Seconds()
}

// eventDelays returns the delays in ascending order.
func eventDelays(ctx context.Context, client *clientv3.Client) []time.Duration {
	events := client.Watch(ctx, "handover/key", clientv3.WithCreatedNotify())
	<-events
	var delays []time.Duration
	for range puts {
		began := time.Now()
		_, err := client.Put(ctx, "handover/key", "x")
		check(err)
		<-events
		delays = append(delays, time.Since(began))
	}
	slices.Sort(delays)
	return delays
}
