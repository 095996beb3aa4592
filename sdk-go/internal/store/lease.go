package store

import (
	"context"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// seconds converts a TTL from the store, without an overflow.
func seconds(count int64) time.Duration {
	return time.Duration(min(max(count, -1), math.MaxInt32)) * time.Second
}

// Grant creates a lease, and returns it with the TTL that the store has granted.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, time.Duration, error) {
	// The client chooses the id, so that a repeated request leaves no second lease.
	request := &pb.LeaseGrantRequest{ID: 1 + int64(UniqueNumber()%math.MaxInt64), TTL: int64(math.Ceil(ttl.Seconds()))}
	var response pb.LeaseGrantResponse
	c := call{method: pb.Lease_LeaseGrant_FullMethodName, safety: idempotent, backoff: BackoffWithin(ttl)}
	err := s.invoke(ctx, c, request, &response)

	switch {
	case CodeOf(err) == AlreadyExists:
		return clientv3.LeaseID(request.ID), seconds(request.TTL), nil
	case CodeOf(err) == ClusterReset:
		s.Abandon(clientv3.LeaseID(request.ID))
		return 0, 0, err
	case err != nil:
		return 0, 0, err
	case response.TTL <= 0:
		return 0, 0, Errorf(Internal, "store granted a lease without a TTL")
	}
	return clientv3.LeaseID(request.ID), seconds(response.TTL), nil
}

// Revoke ends a lease, and deletes its keys.
func (s *Store) Revoke(ctx context.Context, lease clientv3.LeaseID) (existed bool, err error) {
	request := &pb.LeaseRevokeRequest{ID: int64(lease)}
	err = s.invoke(ctx, call{method: pb.Lease_LeaseRevoke_FullMethodName, safety: idempotent}, request, &pb.LeaseRevokeResponse{})
	if CodeOf(err) == LeaseNotFound {
		return false, nil
	}
	return err == nil, err
}

// Renew keeps a lease without a session alive, until ctx ends or the store reports that the lease is gone.
func (s *Store) Renew(ctx context.Context, lease clientv3.LeaseID, ttl time.Duration) {
	// The revocation of an API token shortens a longer lease, and nothing tells this loop about it (S-18).
	ttl = min(ttl, revokedLeaseTTL)
	interval := ttl / intervalDivisor
	backoff := BackoffWithin(ttl)
	var avoid *member
	for ctx.Err() == nil {
		// A member has granted the lease, and the pool never becomes empty again.
		m, _ := s.pool.pick(avoid)
		sent := time.Now()
		attempt, cancel := context.WithTimeout(ctx, interval)
		remaining, isAnswered := s.keepAliveOnce(attempt, m, lease)
		if attempt.Err() == context.DeadlineExceeded {
			s.timedOut(m, sent)
		}
		cancel()

		switch {
		case !isAnswered:
			avoid = m
			_ = backoff.Wait(ctx)
		case remaining <= 0:
			return
		default:
			backoff.Reset()
			_ = Sleep(ctx, interval)
		}
	}
}

// RenewOnce sends one keepalive for a lease that the caller has read from the store, and reports whether it worked.
func (s *Store) RenewOnce(ctx context.Context, lease clientv3.LeaseID) bool {
	ctx, cancel := context.WithTimeout(ctx, s.RequestTimeout())
	defer cancel()
	m, _ := s.pool.pick(nil)
	remaining, isAnswered := s.keepAliveOnce(ctx, m, lease)
	return isAnswered && remaining > 0
}

// TimeToLive returns the time until a lease expires, and its full TTL. The former is negative if it does not exist.
func (s *Store) TimeToLive(ctx context.Context, lease clientv3.LeaseID) (remaining, granted time.Duration, err error) {
	var response pb.LeaseTimeToLiveResponse
	c := call{method: pb.Lease_LeaseTimeToLive_FullMethodName}
	err = s.invoke(ctx, c, &pb.LeaseTimeToLiveRequest{ID: int64(lease)}, &response)
	if CodeOf(err) == LeaseNotFound {
		return -time.Second, 0, nil
	}
	return seconds(response.TTL), seconds(response.GrantedTTL), err
}
