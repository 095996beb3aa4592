package store

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// putAtSilentMember puts until the first member, which never responds, has got an attempt. The others answer with an error
// from then on, unless it is nil.
func putAtSilentMember(c *fakeCluster, answer error) (time.Duration, error) {
	c.takesIDs.Store(true)
	for c.members[2].puts.Load() == 0 || c.members[1].puts.Load() == 0 || c.members[0].puts.Load() == 0 {
		equal(c.t, c.put(), nil)
	}
	for before := c.members[2].puts.Load(); c.members[2].puts.Load() == before; {
		equal(c.t, c.put(), nil)
	}

	c.members[0].delay.Store(forever)
	if answer != nil {
		c.members[1].putError.Store(&answer)
		c.members[2].putError.Store(&answer)
	}
	start := time.Now()
	err := c.put()
	return time.Since(start), err
}

func TestC3_AWriteWithAnIDLeavesASilentMemberWithinASecondAndKeepsItsID(t *testing.T) {
	withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
		duration, err := putAtSilentMember(c, nil)

		equal(t, err, nil)
		equal(t, duration > lateAfter && duration < time.Second, true)
		first := *c.members[0].putID.Load()
		equal(t, strings.HasSuffix(first, ".5.6"), true)
		equal(t, *c.members[1].putID.Load() == first || *c.members[2].putID.Load() == first, true)
		equal(t, len(c.writeIDs.open), 0)
	})
}

func TestC3_AWriteThatReturnsKeysWaitsLongerForALateMember(t *testing.T) {
	withCluster(t, 2, Options{}, func(t *testing.T, c *fakeCluster) {
		c.takesIDs.Store(true)
		c.members[0].delay.Store(forever)

		start := time.Now()
		for c.members[0].puts.Load() == 0 {
			must(c.Put(t.Context(), "k", "", clientv3.WithPrevKV()))
		}
		equal(t, time.Since(start), recordsPatience)
	})
}

func TestC3_C5_AWriteLeavesADeadConnectionAndItsOldRevisionIsNoReset(t *testing.T) {
	withCluster(t, 2, Options{}, func(t *testing.T, c *fakeCluster) {
		c.takesIDs.Store(true)
		c.members[0].losesPuts.Store(true)
		epoch := c.Epoch()

		for c.members[0].puts.Load() == 0 {
			written := make(chan error)
			go func() { written <- c.put() }()
			synctest.Wait()
			c.revision.Add(1)
			// Two reads, so that the next put goes to the other member.
			must(c.Get(t.Context(), "k"))
			must(c.Get(t.Context(), "k"))
			equal(t, <-written, nil)
		}
		equal(t, epoch.Err(), nil)
	})
}

func TestC3_AWriteHasAnIDSoonAfterTheClusterIsFinalized(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		equal(t, c.put(), nil)
		equal(t, *c.members[0].putID.Load(), question)

		c.takesIDs.Store(true)
		time.Sleep(positionAgeMax)
		equal(t, c.put(), nil)
		equal(t, strings.HasSuffix(*c.members[0].putID.Load(), ".5.6"), true)
	})
}

func TestC3_TheClonesOfAProcessGiveTheirWritesDifferentIDs(t *testing.T) {
	first := write{ids: &writeIDs{nonce: 1, count: 1}}
	second := write{ids: &writeIDs{nonce: 1, count: 1}}
	first.takeID("5.6")
	second.takeID("5.6")
	equal(t, first.id == second.id, false)
}

func TestC3_AfterALostAnswerOnlyAnErrorFromTheLogIsDefinite(t *testing.T) {
	for answer, code := range map[error]Code{
		rpctypes.ErrGRPCLeaseNotFound:                        LeaseNotFound,
		rpctypes.ErrGRPCNoSpace:                              Ambiguous,
		rpctypes.ErrGRPCPermissionDenied:                     Ambiguous,
		status.Error(codes.FailedPrecondition, writeUnknown): Ambiguous,
	} {
		withCluster(t, 3, Options{}, func(t *testing.T, c *fakeCluster) {
			_, err := putAtSilentMember(c, answer)
			equal(t, fails(t, err, code).MaybeApplied, code == Ambiguous)
		})
	}
}

func TestC3_AWriteWhoseIDsAreRefusedGoesWithoutOne(t *testing.T) {
	withCluster(t, 1, Options{}, func(t *testing.T, c *fakeCluster) {
		c.takesIDs.Store(true)
		c.members[0].putError.Store(new(status.Error(codes.FailedPrecondition, writeUnknown)))

		equal(t, fails(t, c.put(), FailedPrecondition).MaybeApplied, false)
		equal(t, c.members[0].puts.Load(), idRefusalsMax+1)
		equal(t, *c.members[0].putID.Load(), question)
	})
}
