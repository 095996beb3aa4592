package registry

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func TestR3_HealthChangesAfterThreeFailedOrTwoPassedChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const results = "DDUDDDUDUUD"
		const shown = "UUUUUDDDDUU"
		byLetter := map[byte]Health{'U': Up, 'D': Down}
		begun := time.Now()
		check := func(context.Context) (Health, string) {
			return byLetter[results[time.Since(begun)/(5*time.Second)]], ""
		}

		registration := &Registration{store: new(store.Store), changed: make(chan struct{})}
		expect(t, registration.SetHealth(Up, ""), nil)
		k := &keeper{Registration: registration, settings: &settings{checker: &checker{check: check}}}
		go k.runChecks(t.Context())

		for index := range len(shown) {
			time.Sleep(time.Until(begun.Add(time.Duration(index) * 5 * time.Second)))
			synctest.Wait()
			state, _ := registration.state()
			expect(t, state.wanted.health, byLetter[shown[index]])
		}
	})
}

func TestR3_ACheckThatHangsIsDownAndIsNotCalledAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		release := make(chan struct{})
		c := &checker{check: func(context.Context) (Health, string) {
			calls.Add(1)
			<-release
			return Up, ""
		}}
		for range 3 {
			expect(t, c.run(t.Context()), newReport(Down, "timed out after 3s", byCheck))
		}
		expect(t, calls.Load(), 1)

		close(release)
		expect(t, c.run(t.Context()).health, Up)
	})
}

func TestR16_APanicOfACheckStaysOutOfTheReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &checker{check: func(context.Context) (Health, string) { panic("secret") }}
		expect(t, c.run(t.Context()), newReport(Down, "check panicked", byCheck))
	})
}
