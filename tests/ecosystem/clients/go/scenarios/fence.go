// This file has the scenario in which a restore has fenced the range of a running application.

package main

import (
	"github.com/tikv/client-go/v2/tikvrpc"

	"yadkv/tests/clients/go/hooked"
)

// fencedRange checks that reads and commits wait for a fence to be lifted, and never mistake it for missing data.
func fencedRange() {
	a, b := key("a"), key("b")
	client := connect()
	write(client, "old", a)
	operations := map[tikvrpc.CmdType]func(){
		tikvrpc.CmdGet: func() { expectValue(client, "old", a) },
		tikvrpc.CmdBatchGet: func() {
			found, err := client.GetSnapshot(now(client)).BatchGet(ctx, [][]byte{a})
			must(err)
			expect(len(found) == 1, "the batch get returned no key and no error")
		},
		tikvrpc.CmdScan: func() {
			scanner, err := client.GetSnapshot(now(client)).Iter(a, b)
			must(err)
			expect(scanner.Valid(), "the scan returned no key and no error")
		},
		tikvrpc.CmdPrewrite: func() { write(client, "new", b) },
	}
	rejected := map[tikvrpc.CmdType]event{}
	for command := range operations {
		rejected[command] = newEvent()
	}
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		response, err := send()
		if rejection, isWatched := rejected[request.Type]; isWatched && err == nil {
			if regionError, _ := response.GetRegionError(); regionError.GetRecoveryInProgress() != nil {
				rejection.fire()
			}
		}
		return response, err
	})

	askDriver("raise-fence", key(""), key("~"))
	askDriver("rust-reads-are-fenced", a, b)
	var results []<-chan bool
	for command, operation := range operations {
		results = append(results, inBackground(func() bool { operation(); return true }))
		within(waitTimeout, "the store rejects "+command.String(), rejected[command].fired)
	}
	askDriver("lift-fence", key(""), key("~"))
	for _, result := range results {
		within(waitTimeout, "the operation ends", result)
	}
	expectValue(client, "new", b)
}
