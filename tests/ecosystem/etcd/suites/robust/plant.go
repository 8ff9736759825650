package main

import (
	"errors"
	"fmt"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// plant spoils the history with the named fault, if there is one, to show that the checks can fail.
func plant(fault string, reports []report.ClientReport) error {
	switch fault {
	case "":
		return nil
	case "lost-event":
		return loseEvent(reports)
	case "wrong-revision":
		return lowerRevision(reports)
	default:
		return fmt.Errorf("PLANT=%s is neither lost-event nor wrong-revision", fault)
	}
}

// loseEvent empties a watch response between two others that have events.
func loseEvent(reports []report.ClientReport) error {
	for _, client := range reports {
		for _, watch := range client.Watch {
			responses := watch.Responses
			for i := 1; i+1 < len(responses); i++ {
				if len(responses[i-1].Events) > 0 && len(responses[i].Events) > 0 && len(responses[i+1].Events) > 0 {
					responses[i].Events = nil
					return nil
				}
			}
		}
	}
	return errors.New("no watch has three consecutive responses with events")
}

// lowerRevision makes one transaction report a revision from before it began.
func lowerRevision(reports []report.ClientReport) error {
	for _, client := range reports {
		for i, call := range client.KeyValue {
			response := call.Output.(model.MaybeEtcdResponse)
			if response.Txn != nil && response.Revision > 50 {
				response.Revision = 10
				client.KeyValue[i].Output = response
				return nil
			}
		}
	}
	return errors.New("no transaction has a revision above 50")
}
