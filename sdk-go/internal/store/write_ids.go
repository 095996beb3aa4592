package store

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

// With its id, a write can be sent again, and still applies at most once. docs/decisions/0100-write-ids.md has the rules.
const (
	writeHeader    = "folkmoot-write"
	positionHeader = "folkmoot-position"
	// loggedHeader marks an error from the log, which holds for all attempts of a write.
	loggedHeader = "folkmoot-logged"
	// question is the value of a request that has no id, and only asks for the member's position.
	question = "?"
	// writeUnknown is the error of an attempt that had no effect, and says nothing about the others.
	writeUnknown = "folkmoot: cannot tell whether an earlier attempt of this write was applied, as after a restart"

	// positionRefreshAfter is the age of a position from which a read asks for another.
	positionRefreshAfter = time.Second
	// positionAgeMax is the age of a position from which a write waits for another.
	positionAgeMax = 5 * time.Second
	// A response with keys may be too large to remember, so it is worth waiting for during one slow sync.
	recordsPatience = 1200 * time.Millisecond
	// idRefusalsMax is the number of refused ids after which a write goes without one. The first brings a new position.
	idRefusalsMax = 2
)

// position is what the responses on one link have shown. Its text is empty if ids do not arrive.
type position struct {
	text string
	time time.Time
}

// notePosition takes the metadata of the response to a request with writeHeader. An early error has only trailers.
func (l *link) notePosition(header, trailer metadata.MD) {
	if len(header)+len(trailer) > 0 {
		text := strings.Join(slices.Concat(header[positionHeader], trailer[positionHeader]), "")
		l.position.Store(&position{text: text, time: time.Now()})
	}
}

// wantsPosition reports whether a call that needs no id should ask for the position.
func (l *link) wantsPosition() bool {
	known := l.position.Load()
	return known == nil || time.Since(known.time) >= positionRefreshAfter
}

// writeIDs numbers the writes of a client.
type writeIDs struct {
	mu sync.Mutex
	// nonce tells apart the processes that share a client secret.
	nonce uint64
	// count is the upper half of the next number. The lower half is random, because the clones of a process share the nonce.
	count uint32
	// open holds the numbers that are in use, in ascending order.
	open []uint64
}

// write is a put, a deletion or a transaction, in all its attempts.
type write struct {
	ids *writeIDs
	// returnsRecords is set if the response can be larger than members remember.
	returnsRecords bool
	// id is empty unless the current attempt has one.
	id         string
	number     uint64
	idRefusals int
}

// newWrite returns nil for a call that gets no id. A caller's etcd client repeats requests by rules of its own.
func (s *Store) newWrite(c call, request any) *write {
	returnsRecords, isKV := returnsRecords(request)
	if c.safety != once || !isKV || s.options.Etcd != nil {
		return nil
	}
	return &write{ids: &s.writeIDs, returnsRecords: returnsRecords}
}

func returnsRecords(request any) (returns, isKV bool) {
	switch request := request.(type) {
	case *pb.PutRequest:
		return request.GetPrevKv(), true
	case *pb.DeleteRangeRequest:
		return request.GetPrevKv(), true
	case *pb.TxnRequest:
		return slices.ContainsFunc(slices.Concat(request.GetSuccess(), request.GetFailure()), opReturnsRecords), true
	}
	return false, false
}

func opReturnsRecords(op *pb.RequestOp) bool {
	isNested, _ := returnsRecords(op.GetRequestTxn())
	isRange := op.GetRequestRange() != nil && !op.GetRequestRange().GetCountOnly()
	return isNested || isRange || op.GetRequestPut().GetPrevKv() || op.GetRequestDeleteRange().GetPrevKv()
}

func (w *write) hasID() bool { return w != nil && w.id != "" }

// prepare gives the next attempt its id, if ids arrive on the link. It fails for a repeat whose id would not.
func (w *write) prepare(ctx context.Context, s *Store, m *member, channel *link) *failure {
	if w.needsPosition(channel.position.Load()) {
		if failed := w.askPosition(ctx, s, m, channel); failed != nil {
			return failed
		}
	}

	known := cmp.Or(channel.position.Load(), &position{})
	switch {
	case known.text == "" && w.hasID():
		return &failure{fault: refused, err: &Error{Code: FailedPrecondition, Message: writeUnknown, Endpoint: m.name}}
	case known.text != "" && !w.hasID() && w.idRefusals < idRefusalsMax:
		w.takeID(known.text)
	}
	return nil
}

func (w *write) needsPosition(known *position) bool {
	switch {
	case known == nil:
		return true
	case w.hasID():
		return known.text == ""
	}
	// A missing position ages too, because the cluster may have been finalized since.
	return time.Since(known.time) >= positionAgeMax
}

// askPosition finds out whether ids arrive on the link. One answer serves all writes that wait for it.
func (w *write) askPosition(ctx context.Context, s *Store, m *member, channel *link) *failure {
	ctx, cancel := s.whileTrusted(ctx, m, late, 0)
	defer cancel()

	var failed *failure
	select {
	case channel.asking <- struct{}{}:
		defer func() { <-channel.asking }()
		if !w.needsPosition(channel.position.Load()) {
			return nil
		}

		probe := call{method: pb.KV_Range_FullMethodName, isLocal: true, isProbe: true, writeID: question}
		request := &pb.RangeRequest{Key: []byte{0}, CountOnly: true, Serializable: true}
		failed = s.sendOn(ctx, m, channel, probe, &token{}, request, &pb.RangeResponse{})
		if failed == nil || (!failed.fault.isUnavailability() && failed.fault != badCertificate) {
			return nil
		}
	case <-ctx.Done():
		failed = classify(ctx.Err(), false, m.name)
	}

	// The write itself was not sent.
	if failed.fault == unanswered {
		failed.fault = notSent
	}
	if context.Cause(ctx) == errLeft {
		return leftMember(m, notSent)
	}
	return failed
}

// UniqueNumber comes from the operating system. The clones of a virtual machine would share the state of math/rand.
func UniqueNumber() uint64 {
	var bytes [8]byte
	_, _ = rand.Read(bytes[:])
	return binary.NativeEndian.Uint64(bytes[:])
}

func (w *write) takeID(position string) {
	const halfBits = 32
	random := UniqueNumber() >> halfBits
	ids := w.ids
	ids.mu.Lock()
	defer ids.mu.Unlock()
	if ids.count == 0 {
		ids.nonce = UniqueNumber()
	}

	w.number = uint64(ids.count)<<halfBits | random
	ids.count++
	at, _ := slices.BinarySearch(ids.open, w.number)
	ids.open = slices.Insert(ids.open, at, w.number)
	w.id = fmt.Sprintf("%x.%x.%x.%s", ids.nonce, w.number, ids.open[0], position)
}

// idRefused records the refusal of a first attempt. A clone of this process may have closed its number.
func (w *write) idRefused() {
	w.idRefusals++
	w.ids.mu.Lock()
	defer w.ids.mu.Unlock()
	w.ids.nonce = UniqueNumber()
}

// close gives up the id. A further attempt is a new write.
func (w *write) close() {
	if !w.hasID() {
		return
	}
	w.id = ""

	ids := w.ids
	ids.mu.Lock()
	defer ids.mu.Unlock()
	at, _ := slices.BinarySearch(ids.open, w.number)
	ids.open = slices.Delete(ids.open, at, at+1)
}
