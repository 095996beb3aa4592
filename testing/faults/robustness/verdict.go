package main

import (
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/anishathalye/porcupine"
	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// The limit of etcd's own runs.
const linearizationTimeout = 5 * time.Minute

// check runs etcd's checks. If one of them does not succeed, it saves porcupine's picture of the history.
func check(logger *zap.Logger, reports []report.ClientReport, persisted []model.EtcdRequest, unique bool) (err error) {
	// The checks panic if a watch has received a revision that the log lacks.
	defer func() {
		if reason := recover(); reason != nil {
			debug.PrintStack()
			err = fmt.Errorf("etcd's checks panicked: %v", reason)
		}
	}()
	config := validate.Config{ExpectRevisionUnique: unique}
	outcome := validate.ValidateAndReturnVisualize(logger, config, reports, persisted, linearizationTimeout)
	problem := requireSuccess(outcome)

	// The method Visualize of etcd draws no history that is illegal.
	linearization := outcome.Linearization
	hasPicture := linearization.Status == validate.Success || linearization.Status == validate.Failure
	if problem != nil && hasPicture {
		return errors.Join(problem, porcupine.VisualizePath(linearization.Model, linearization.Info, visualizationFile))
	}
	return problem
}

// requireSuccess fails unless every check ran and succeeded. The method Error of etcd accepts a skipped check.
func requireSuccess(outcome validate.RobustnessResult) error {
	checks := []struct {
		name   string
		result validate.Result
	}{
		{"assumptions", outcome.Assumptions},
		{"linearization", outcome.Linearization.Result},
		{"watch", outcome.Watch},
		{"serializable", outcome.Serializable},
	}
	for _, check := range checks {
		if check.result.Status == validate.Unknown {
			return fmt.Errorf("%s: skipped", check.name)
		}
		if check.result.Status != validate.Success {
			return fmt.Errorf("%s: %s", check.name, check.result)
		}
	}
	return nil
}

// count records how much the checks were given.
func (r *result) count(reports []report.ClientReport, log committedLog) {
	r.Persisted = len(log.requests)
	r.Snapshots = log.snapshots
	for _, client := range reports {
		r.WatchEvents += client.WatchEventCount()
		for _, operation := range client.KeyValue {
			r.countOperation(operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse))
		}
	}
}

func (r *result) countOperation(request model.EtcdRequest, response model.MaybeEtcdResponse) {
	if response.Error != "" {
		r.Failed++
		return
	}
	r.Operations++
	if response.Compact != nil {
		r.Compactions++
	}
	if request.Type == model.Range && request.Range.Revision != 0 {
		r.RevisionReads++
	}
}

// requireEvidence fails if a check has succeeded only because it had too little to check.
func (r result) requireEvidence() error {
	// The load waits for this many writes, so a healthy run reaches these numbers on a slow machine too.
	const writesMin = 2 * calmRevisions
	amounts := []struct {
		name    string
		count   int
		minimum int
	}{
		{"faults", len(r.Faults), 1},
		{"operations", r.Operations, writesMin},
		{"persisted requests", r.Persisted, writesMin},
		{"watch events", r.WatchEvents, writesMin},
	}
	for _, amount := range amounts {
		if amount.count < amount.minimum {
			return fmt.Errorf("too few %s count=%d minimum=%d", amount.name, amount.count, amount.minimum)
		}
	}
	return nil
}
