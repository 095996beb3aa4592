package main

import (
	"strings"
	"testing"

	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

func requireProblem(t *testing.T, err error, expected string) {
	t.Helper()
	if err == nil || !strings.HasPrefix(err.Error(), expected) {
		t.Fatalf("expected %q, got %v", expected, err)
	}
}

func TestARunWithoutPersistedRequestsFails(t *testing.T) {
	t.Chdir(t.TempDir())
	requireProblem(t, check(zap.NewNop(), nil, nil, false), "watch: skipped")
}

func TestATimeoutOfPorcupineFails(t *testing.T) {
	success := validate.Result{Status: validate.Success}
	for _, status := range []validate.ResultStatus{validate.Timeout, validate.DeadlineExceeded} {
		outcome := validate.RobustnessResult{Assumptions: success, Watch: success, Serializable: success}
		outcome.Linearization.Status = status
		requireProblem(t, requireSuccess(outcome), "linearization: "+string(status))
	}
}

func TestARunWithTooLittleToCheckFails(t *testing.T) {
	removals := map[string]func(*result){
		"faults":             func(r *result) { r.Faults = nil },
		"operations":         func(r *result) { r.Operations = 1 },
		"persisted requests": func(r *result) { r.Persisted = 1 },
		"watch events":       func(r *result) { r.WatchEvents = 0 },
	}
	for name, remove := range removals {
		run := result{Faults: []string{"kill"}, Operations: 900, Persisted: 300, WatchEvents: 900}
		remove(&run)
		requireProblem(t, run.requireEvidence(), "too few "+name)
	}
}
