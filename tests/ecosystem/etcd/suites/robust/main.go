// Command robust sends etcd's robustness traffic to an empty server, and validates the history with etcd's own model.
//
// Usage: robust URLS etcd|kubernetes
//
// It prints "started" once the traffic flows, and stops the traffic when its standard input closes. PLANT=lost-event or
// PLANT=wrong-revision spoils the history before the validation, which must then fail.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

const (
	requestsPerSecond = 300
	// Each write that times out widens the model's search, so most requests should outlast a takeover.
	requestTimeout = 4 * time.Second
	// The time for the clients to finish, and for every member's watcher to reach the last revision.
	drainTimeout      = time.Minute
	validationTimeout = 5 * time.Minute
	// A shorter history proves nothing.
	revisionsMin = 100
)

var kinds = map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("failed: ")
	if len(os.Args) != 3 || kinds[os.Args[2]] == nil {
		log.Fatal("usage: robust URLS etcd|kubernetes")
	}
	urls := strings.Split(os.Args[1], ",")
	kind := kinds[os.Args[2]]
	logger, err := zap.NewDevelopment(zap.IncreaseLevel(zap.ErrorLevel), zap.AddStacktrace(zap.FatalLevel))
	check(err)

	reports := record(logger, urls, kind)
	writes, err := persistedWrites(reports)
	check(err)
	check(plant(os.Getenv("PLANT"), reports))

	config := validate.Config{ExpectRevisionUnique: kind.ExpectUniqueRevision()}
	persisted := slices.Concat(writes, undeterminedCompactions(reports))
	result := validate.ValidateAndReturnVisualize(logger, config, reports, persisted, validationTimeout)
	check(result.Error())
	if result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success {
		log.Fatal("the model has skipped the watches or the stale reads")
	}
	requests := traffic.CalculateStats(reports, 0, time.Hour)
	watches := traffic.CalculateWatchStats(reports, 0, time.Hour)
	if len(writes) < revisionsMin || watches.Events == 0 {
		log.Fatalf("the history has only %d revisions and %d events", len(writes), watches.Events)
	}
	fmt.Printf("passed: %d requests, %d errors, %d revisions, %d watches, %d events\n",
		requests.Successes, requests.Failures, len(writes), watches.Requests, watches.Events)
}

// record runs the traffic until standard input closes, and returns what each client has seen.
func record(logger *zap.Logger, urls []string, kind traffic.Traffic) []report.ClientReport {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	traffic.RequestTimeout = requestTimeout
	ids := identity.NewIDProvider()
	began := time.Now()
	clients := client.NewSet(ids, began)
	check(traffic.CheckEmptyDatabaseAtStart(ctx, logger, urls, clients))

	// One watcher on each member follows all keys up to the last revision.
	watchers := client.NewSet(ids, began)
	lastRevision := make(chan int64, 1)
	watched := make(chan error)
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg:              logger,
			Endpoints:       urls,
			MaxRevisionChan: lastRevision,
			ClientSet:       watchers,
		})
	}()

	var group sync.WaitGroup
	finish := make(chan struct{})
	limiter := rate.NewLimiter(requestsPerSecond, requestsPerSecond)
	keys := traffic.NewKeyStore(10, "key")
	objects := traffic.NewKubernetesStorage()
	check(traffic.SimulateKeyValueTraffic(ctx, &group, &traffic.KeyValueMedium, urls, clients, kind, traffic.RunTrafficLoopParam{
		QPSLimiter:                         limiter,
		IDs:                                ids,
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(traffic.KeyValueMedium.MaxNonUniqueRequestConcurrency),
		KeyStore:                           keys,
		Storage:                            objects,
		Finish:                             finish,
	}))
	check(traffic.SimulateWatchTraffic(ctx, &group, &traffic.WatchDefault, urls, clients, kind, traffic.RunWatchLoopParam{
		Config:     traffic.WatchDefault,
		QPSLimiter: limiter,
		KeyStore:   keys,
		Storage:    objects,
		Finish:     finish,
		Logger:     logger,
	}))
	check(traffic.SimulateCompactionTraffic(ctx, &group, &traffic.CompactionDefault, urls, clients, kind, traffic.RunCompactLoopParam{
		Period: traffic.CompactionDefault.Period,
		Finish: finish,
	}))
	fmt.Println("started")
	_, err := io.Copy(io.Discard, os.Stdin)
	check(err)

	watchdog := time.AfterFunc(drainTimeout, func() { log.Fatalf("a client or a watcher is still waiting after %v", drainTimeout) })
	defer watchdog.Stop()
	close(finish)
	group.Wait()
	// The model needs a history that ends with a successful write.
	last, err := clients.NewClient(urls)
	check(err)
	response, err := last.Put(ctx, "tombstone", "true")
	check(err)
	lastRevision <- response.Header.Revision
	check(<-watched)
	return slices.Concat(clients.Reports(), watchers.Reports())
}
