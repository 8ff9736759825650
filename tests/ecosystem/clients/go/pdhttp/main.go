// Command pdhttp checks a new cluster through the unmodified HTTP client of TiKV's PD. Its argument is the PD
// addresses. The cluster has three stores.
package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/pingcap/log"
	grpcpd "github.com/tikv/pd/client"
	pd "github.com/tikv/pd/client/http"
	"go.uber.org/zap/zapcore"
)

var ctx = context.Background()

func main() {
	log.SetLevel(zapcore.FatalLevel)
	addresses := strings.Split(os.Args[1], ",")
	client := pd.NewClient("yadkv-tests", addresses)
	defer client.Close()
	store := get(client.GetStores(ctx)).Stores[0].Store.ID
	regions(client, uint64(store))
	labels(client, store)
	settings(client)
	schedulers(client, uint64(store))
	rules(client)
	safePoints(client, addresses)
	equal("the keyspace", get(client.GetKeyspaceMetaByName(ctx, "DEFAULT")).Name, "DEFAULT")
}

func regions(client pd.Client, store uint64) {
	all := get(client.GetRegions(ctx))
	for _, region := range all.Regions[1:] {
		start := get(hex.DecodeString(region.StartKey))
		equal("the region of a key", get(client.GetRegionByKey(ctx, start)).ID, region.ID)
		scanned := get(client.GetRegionsByKeyRange(ctx, pd.NewKeyRange(start, get(hex.DecodeString(region.EndKey))), -1))
		equal("the regions of a range", []int64{scanned.Count, scanned.Regions[0].ID}, []int64{1, region.ID})
	}
	equal("the limit", get(client.GetRegionsByKeyRange(ctx, pd.NewKeyRange(nil, nil), 2)).Count, 2)
	equal("the regions of a store", get(client.GetRegionsByStoreID(ctx, store)).Count, all.Count)
	equal("the stores with hot writes", len(get(client.GetHotWriteRegions(ctx)).AsPeer), 3)
}

func labels(client pd.Client, store int64) {
	has := func() bool {
		return slices.Contains(get(client.GetStore(ctx, uint64(store))).Store.Labels, pd.StoreLabel{Key: "zone", Value: "east"})
	}
	must(client.SetStoreLabels(ctx, store, map[string]string{"zone": "east"}))
	equal("the label is set", has(), true)
	must(client.DeleteStoreLabel(ctx, store, "zone"))
	equal("the label is set after its deletion", has(), false)
}

func settings(client pd.Client) {
	equal("max-replicas", get(client.GetReplicateConfig(ctx))["max-replicas"], 3.0)
	must(client.SetScheduleConfig(ctx, map[string]any{"max-snapshot-count": 7}))
	equal("max-snapshot-count", get(client.GetScheduleConfig(ctx))["max-snapshot-count"], 7.0)
	refused("a temporary setting", client.SetConfig(ctx, map[string]any{"schedule.max-snapshot-count": 9}, 60))
	refused("an unknown setting", client.SetConfig(ctx, map[string]any{"max-snapshot-count": 9, "tolerant-size-ratio": 2}))
	equal("max-snapshot-count after refusals", get(client.GetScheduleConfig(ctx))["max-snapshot-count"], 7.0)
}

func schedulers(client pd.Client, store uint64) {
	const evict = "evict-leader-scheduler"
	has := func() bool { return slices.Contains(get(client.GetSchedulers(ctx)), evict) }
	must(client.CreateScheduler(ctx, evict, store))
	equal("the scheduler exists", has(), true)
	must(client.SetSchedulerDelay(ctx, evict, 60))
	must(client.DeleteScheduler(ctx, fmt.Sprintf("%s-%d", evict, store)))
	equal("the scheduler exists after its deletion", has(), false)
	refused("an unknown scheduler", client.CreateScheduler(ctx, "grant-leader-scheduler", store))
}

func rules(client pd.Client) {
	rule := &pd.Rule{GroupID: "shop", ID: "main", StartKey: []byte("x\x00\x00\x00a"), EndKey: []byte("x\x00\x00\x00z"), Role: pd.Voter, Count: 3}
	refused("voters in addition to the default ones", client.SetPlacementRule(ctx, rule))
	bundle := &pd.GroupBundle{ID: "shop", Index: 10, Override: true, Rules: []*pd.Rule{rule}}
	must(client.SetPlacementRuleBundles(ctx, []*pd.GroupBundle{bundle}, true))
	equal("the bundle", get(client.GetPlacementRuleBundleByGroup(ctx, "shop")).Rules[0].String(), rule.String())

	// Saving what was loaded changes nothing.
	loaded := get(client.GetAllPlacementRuleBundles(ctx))
	must(client.SetPlacementRuleBundles(ctx, loaded, false))
	equal("the bundles", get(client.GetAllPlacementRuleBundles(ctx)), loaded)

	rule.Count = 1
	must(client.SetPlacementRuleInBatch(ctx, []*pd.RuleOp{{Rule: rule, Action: pd.RuleOpAdd}}))
	equal("the changed rule", get(client.GetPlacementRule(ctx, "shop", "main")).Count, 1)
	must(client.DeletePlacementRule(ctx, "shop", "main"))
	equal("the groups", len(get(client.GetAllPlacementRuleBundles(ctx))), 1)
	refused("the deletion of the default rule", client.DeletePlacementRule(ctx, "pd", "default"))
}

func safePoints(client pd.Client, addresses []string) {
	service := get(grpcpd.NewClientWithContext(ctx, addresses, grpcpd.SecurityOption{}))
	defer service.Close()
	physical, _, err := service.GetTS(ctx)
	must(err)
	get(service.UpdateServiceGCSafePoint(ctx, "report", 3600, uint64(physical)<<18))
	has := func() bool {
		all := get(client.GetGCSafePoint(ctx)).ServiceGCSafepoints
		return slices.ContainsFunc(all, func(one *pd.ServiceSafePoint) bool { return one.ServiceID == "report" })
	}
	equal("the barrier exists", has(), true)
	get(client.DeleteGCSafePoint(ctx, "report"))
	equal("the barrier exists after its deletion", has(), false)
}

func equal[T any](what string, found, wanted T) {
	if !reflect.DeepEqual(found, wanted) {
		panic(fmt.Sprintf("%s: %v instead of %v", what, found, wanted))
	}
}

func refused(what string, err error) {
	if err == nil || !strings.Contains(err.Error(), "status: '4") {
		panic(fmt.Sprintf("%s was not refused: %v", what, err))
	}
}

func get[T any](value T, err error) T {
	must(err)
	return value
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
