package main

import (
	"fmt"
	"maps"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// writesByRevision holds the puts and deletions of each revision, in their order.
type writesByRevision map[int64][]model.EtcdOperation

// persistedWrites returns one unconditional transaction for each revision.
//
// etcd's validator reads this list from the members' WAL files, and without it skips the checks of watches and stale
// reads. Here it comes from the acknowledged transactions, so that the watches are not checked against themselves. Only
// a revision that none of those explains is taken from the events.
func persistedWrites(reports []report.ClientReport) ([]model.EtcdRequest, error) {
	writes := watchedWrites(reports)
	maps.Copy(writes, acknowledgedWrites(reports))
	var requests []model.EtcdRequest
	// An empty server is at revision 1.
	for revision := int64(2); len(requests) < len(writes); revision++ {
		if writes[revision] == nil {
			return nil, fmt.Errorf("no client has seen revision %d", revision)
		}
		requests = append(requests, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: writes[revision]}})
	}
	return requests, nil
}

func watchedWrites(reports []report.ClientReport) writesByRevision {
	writes := writesByRevision{}
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for revision, seen := range writesOfEvents(response.Events) {
					// A watch of a narrower range sees only a part of the revision.
					if len(seen) > len(writes[revision]) {
						writes[revision] = seen
					}
				}
			}
		}
	}
	return writes
}

func writesOfEvents(events []model.WatchEvent) writesByRevision {
	writes := writesByRevision{}
	for _, event := range events {
		write := model.EtcdOperation{Type: event.Type}
		if event.Type == model.PutOperation {
			write.Put = model.PutOptions{Key: event.Key, Value: event.Value}
		} else {
			write.Delete = model.DeleteOptions{Key: event.Key}
		}
		writes[event.Revision] = append(writes[event.Revision], write)
	}
	return writes
}

func acknowledgedWrites(reports []report.ClientReport) writesByRevision {
	writes := writesByRevision{}
	for _, client := range reports {
		for _, call := range client.KeyValue {
			request := call.Input.(model.EtcdRequest)
			response := call.Output.(model.MaybeEtcdResponse)
			if request.Type != model.Txn || response.Txn == nil {
				continue
			}
			branch := request.Txn.OperationsOnSuccess
			if response.Txn.Failure {
				branch = request.Txn.OperationsOnFailure
			}
			for i, step := range branch {
				hasDeleted := step.Type == model.DeleteOperation && response.Txn.Results[i].Deleted > 0
				if step.Type == model.PutOperation || hasDeleted {
					// The list has no grants, so the model would refuse a put with a lease.
					step.Put.LeaseID = 0
					writes[response.Revision] = append(writes[response.Revision], step)
				}
			}
		}
	}
	return writes
}

// undeterminedCompactions returns the compactions whose outcome no client knows.
//
// The validator assumes that such a request had no effect unless it is in the persisted list. At the end of that list,
// the model allows both outcomes at any time after the call.
func undeterminedCompactions(reports []report.ClientReport) []model.EtcdRequest {
	var requests []model.EtcdRequest
	for _, client := range reports {
		for _, call := range client.KeyValue {
			request := call.Input.(model.EtcdRequest)
			if request.Type == model.Compact && call.Output.(model.MaybeEtcdResponse).Error != "" {
				requests = append(requests, request)
			}
		}
	}
	return requests
}
