// Command scenarios runs one regression scenario with client-go against a running cluster:
//
//	scenarios PD_ADDRESSES NAME
//
// The test driver, tests/ecosystem/tests/client_go.rs, owns the cluster and the other clients. A scenario asks it for an action by
// printing one line, and reads one line in response. The exit code is 0 only if all of the scenario's assertions held.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"sync"
)

var scenarios = map[string]func(){
	"stale-primary-sdk":          func() { stalePrimary(lockedAgain, resolveWithSDK) },
	"stale-primary-sdk-cache":    func() { stalePrimary(abandoned, resolveWithSDK) },
	"stale-primary-rust":         func() { stalePrimary(leftLocked, resolveWithRust) },
	"stale-primary-store":        func() { stalePrimary(lockedAgain, resolveWithStore) },
	"failed-check-go-reader":     func() { failedExistenceCheck(readWithGo) },
	"failed-check-sdk-reader":    func() { failedExistenceCheck(readWithSDK) },
	"insert-then-delete":         insertThenDelete,
	"late-primary-prewrite":      func() { latePrimaryPrewrite(removeWhenExpired) },
	"late-primary-cleanup":       func() { latePrimaryPrewrite(removeWithRustCleanup) },
	"hibernated-lock-wait":       hibernatedLockWait,
	"fair-locking":               fairLocking,
	"crossed-prewrites":          crossedPrewrites,
	"leader-steps-down-2pc":      func() { leaderStepsDown(twoPhase) },
	"leader-steps-down-1pc":      func() { leaderStepsDown(onePhase) },
	"reverse-scan-during-merge":  reverseScanDuringMerge,
	"fenced-range":               fencedRange,
	"stale-reads":                staleReads,
	"destroyed-range":            destroyedRange,
	"pipelined":                  pipelined,
	"commit-ts-of-locked-key":    commitTSOfLockedKey,
	"read-committed-with-checks": readCommittedWithChecks,
}

var (
	pdAddresses string
	// Scenarios share a cluster, so each one keeps its keys under its own name.
	keyPrefix string

	driverMutex sync.Mutex
	driverInput = bufio.NewReader(os.Stdin)
)

func main() {
	if len(os.Args) != 3 || scenarios[os.Args[2]] == nil {
		fail("usage: scenarios PD_ADDRESSES NAME")
	}
	pdAddresses, keyPrefix = os.Args[1], os.Args[2]+"/"
	// "~" sorts after every key name, so no other scenario touches these regions.
	splitAt(key(""), key("~"))
	scenarios[os.Args[2]]()
}

// askDriver asks the test driver to perform an action on the given keys, and returns its response.
func askDriver(action string, keys ...[]byte) string {
	driverMutex.Lock()
	defer driverMutex.Unlock()
	words := []string{action}
	for _, key := range keys {
		words = append(words, string(key))
	}
	fmt.Println(strings.Join(words, " "))
	response, err := driverInput.ReadString('\n')
	must(err)
	return strings.TrimSuffix(response, "\n")
}

func splitAt(keys ...[]byte) {
	askDriver("split", keys...)
}

func key(name string) []byte {
	return []byte(keyPrefix + name)
}

func fail(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", arguments...)
	os.Exit(1)
}

func expect(condition bool, format string, arguments ...any) {
	if !condition {
		fail(format, arguments...)
	}
}

func must(err error) {
	if err != nil {
		// A panic prints the stack, which shows the step that failed.
		panic(err)
	}
}
