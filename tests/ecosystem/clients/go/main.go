// Runs the commands of tests/ecosystem/tests/other_clients.rs with the upstream Go client.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/pingcap/log"
	"go.uber.org/zap/zapcore"
)

const page = 1000

// keys is implemented by the raw and the transactional client.
type keys interface {
	put(pairs [][2][]byte)
	// count scans all keys with the original client, and twice with a fresh one.
	count(answer map[string]any)
	remove(start, end []byte)
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func main() {
	pd, v2 := strings.Split(os.Args[1], ","), os.Args[2] == "v2"
	// The client logs to standard output, which is reserved for responses.
	log.SetLevel(zapcore.FatalLevel)
	var walked keys
	if os.Args[3] == "transactions" {
		walked = newTransactional(pd, v2)
	} else {
		walked = newRaw(pd, v2)
	}
	answers := json.NewEncoder(os.Stdout)
	steps := bufio.NewScanner(os.Stdin)
	for steps.Scan() {
		answer := map[string]any{}
		switch words := strings.Fields(steps.Text()); words[0] {
		case "put":
			var total int
			_, err := fmt.Sscan(words[1], &total)
			must(err)
			var pairs [][2][]byte
			for number := 0; number < total; number++ {
				key, value := fmt.Sprintf("user%08d", number), fmt.Sprintf("value %d", number)
				pairs = append(pairs, [2][]byte{[]byte(key), []byte(value)})
			}
			walked.put(pairs)
		case "count":
			walked.count(answer)
		case "contend":
			answer["number"] = walked.(transactional).contend(8, 25, len(words) > 1)
		case "cross":
			answer["deadlocks"] = walked.(transactional).cross()
		case "spread":
			answer["old"] = walked.(transactional).spread(8, 400, len(words) > 1)
		case "outlive":
			answer["refused"] = walked.(transactional).outlive()
		case "delete":
			walked.remove([]byte(words[1]), []byte(words[2]))
		}
		must(answers.Encode(answer))
	}
}
