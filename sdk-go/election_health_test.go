package folkmoot

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestE9_ThreeFailuresInARowDeposeAndTwoPassesRecover(t *testing.T) {
	const checks = 9
	for bits := range 1 << checks {
		// 1 is a pass. The suffix lets every sequence fail and recover.
		results := fmt.Sprintf("%0*b00011", checks, bits)
		untilFailure := strings.Index(results, "000") + len("000")
		untilRecovery := untilFailure + strings.Index(results[untilFailure:], "11") + len("11")

		synctest.Test(t, func(t *testing.T) {
			calls := 0
			health := &leaderHealth{check: func(context.Context) (bool, string) {
				calls++
				return results[calls-1] == '1', "no\nprogress"
			}}

			won := time.Now()
			failure, _ := health.awaitFailure(t.Context())
			led := time.Since(won)
			if failure != "health check failed: no progress" || led != time.Duration(untilFailure)*5*time.Second {
				t.Fatalf("wrong failure results=%s failure=%q led=%v", results, failure, led)
			}
			if err := health.awaitRecovery(t.Context()); err != nil || calls != untilRecovery {
				t.Fatalf("wrong recovery results=%s calls=%d error=%v", results, calls, err)
			}
		})
	}
}

func TestE9_WorkThatIgnoresItsContextIsReplaced(t *testing.T) {
	r := newRecipeTest(t)
	failing := WithCheck(func(context.Context) (bool, string) { return false, "" })
	patient, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	// With this TTL, only a revocation lets the successor in.
	err := r.Lead(patient, "e", func(ctx context.Context, _ *Leadership) error {
		r.expect(r.Lead(patient, "e", func(context.Context, *Leadership) error { return nil }), nil)
		r.expect(context.Cause(ctx), ErrSessionLost)
		cancel()
		return nil
	}, failing, WithTTL(time.Hour))
	r.expect(err, ErrSessionLost)
}

func TestE9_ACheckThatWouldNeverRunIsRefused(t *testing.T) {
	r := newRecipeTest(t)
	_, err := r.Lock(r.ctx, "m", WithCheck(func(context.Context) (bool, string) { return true, "" }))
	r.expect(err, ErrInvalidArgument)

	err = r.Lead(r.ctx, "e", func(context.Context, *Leadership) error { return nil }, WithCheck(nil))
	r.expect(err, ErrInvalidArgument)
}
