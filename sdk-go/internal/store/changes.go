package store

import (
	"bytes"
	"context"
	"iter"
	"math"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// ChangesRequest selects changes from Folkmoot's history.
type ChangesRequest struct {
	Ranges []Keys
	From   ChangeCursor
	AgeMax time.Duration
	// OnlyDeletions leaves out the puts, and all values.
	OnlyDeletions bool
}

// ChangeCursor is a position in the history.
type ChangeCursor struct{ Revision, Index int64 }

// Change is one change of a key. A value that doesn't exist or is compacted is empty.
type Change struct {
	Key, Value, Previous []byte
	Revision             int64
	CreateRevision       int64
	Lease                int64
	TimeMs               int64
	// IsSilentExpiry is set if the lease has run out without a sign that its process has ended.
	IsSilentExpiry bool
}

// ChangesPage is a part of the requested changes, oldest first.
type ChangesPage struct {
	Changes []Change
	Next    ChangeCursor
	More    bool
	// NowMs is the time on the member.
	NowMs int64
}

// Changes reads one page. On etcd, its error satisfies [IsUnimplemented].
func (s *Store) Changes(ctx context.Context, request ChangesRequest) (ChangesPage, error) {
	const (
		changesField      = 2
		nextRevisionField = 3
		nextIndexField    = 4
		moreField         = 5
		nowField          = 7
	)
	response, err := s.Read(ctx, "/folkmootpb.History/Changes", s.encodeChanges(request))
	if err != nil {
		return ChangesPage{}, err
	}

	var page ChangesPage
	for field, value := range wireFields(response) {
		switch field {
		case changesField:
			page.Changes = append(page.Changes, s.decodeChange(value.bytes))
		case nextRevisionField:
			page.Next.Revision = value.number
		case nextIndexField:
			page.Next.Index = value.number
		case moreField:
			page.More = value.number != 0
		case nowField:
			page.NowMs = value.number
		}
	}
	return page, nil
}

func (s *Store) encodeChanges(request ChangesRequest) (message []byte) {
	const (
		rangesField        = 1
		fromRevisionField  = 2
		fromIndexField     = 3
		valueBytesField    = 4
		ageField           = 5
		onlyDeletionsField = 6

		keyField      = 1
		rangeEndField = 2
	)
	for _, keys := range request.Ranges {
		keys = s.stored(keys)
		keyRange := appendText(nil, keyField, keys.Key)
		keyRange = appendText(keyRange, rangeEndField, keys.End)
		message = appendText(message, rangesField, string(keyRange))
	}

	message = appendNumber(message, fromRevisionField, request.From.Revision)
	message = appendNumber(message, fromIndexField, request.From.Index)
	message = appendNumber(message, ageField, request.AgeMax.Milliseconds())
	if request.OnlyDeletions {
		return appendNumber(message, onlyDeletionsField, 1)
	}
	return appendNumber(message, valueBytesField, math.MaxUint32)
}

func (s *Store) decodeChange(message []byte) Change {
	const (
		keyField            = 1
		revisionField       = 2
		createRevisionField = 3
		leaseField          = 4
		valueField          = 6
		previousField       = 8
		timeField           = 10
		expiryField         = 13
		disconnectField     = 14
	)
	var fields [disconnectField + 1]wireValue
	for field, value := range wireFields(message) {
		if int(field) < len(fields) {
			fields[field] = value
		}
	}

	return Change{
		Key:            bytes.TrimPrefix(fields[keyField].bytes, []byte(s.Namespace())),
		Value:          fields[valueField].bytes,
		Previous:       fields[previousField].bytes,
		Revision:       fields[revisionField].number,
		CreateRevision: fields[createRevisionField].number,
		Lease:          fields[leaseField].number,
		TimeMs:         fields[timeField].number,
		IsSilentExpiry: fields[expiryField].number != 0 && fields[disconnectField].number == 0,
	}
}

func appendText(message []byte, field protowire.Number, text string) []byte {
	return protowire.AppendString(protowire.AppendTag(message, field, protowire.BytesType), text)
}

func appendNumber(message []byte, field protowire.Number, number int64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(message, field, protowire.VarintType), uint64(number))
}

type wireValue struct {
	number int64
	bytes  []byte
}

// wireFields yields the fields of a protobuf message, up to the first malformed one.
func wireFields(message []byte) iter.Seq2[protowire.Number, wireValue] {
	return func(yield func(protowire.Number, wireValue) bool) {
		for {
			field, kind, length := protowire.ConsumeField(message)
			if length < 0 {
				return
			}

			var value wireValue
			switch content := message[protowire.SizeTag(field):]; kind {
			case protowire.VarintType:
				number, _ := protowire.ConsumeVarint(content)
				value.number = int64(number)
			case protowire.BytesType:
				value.bytes, _ = protowire.ConsumeBytes(content)
			}
			if !yield(field, value) {
				return
			}
			message = message[length:]
		}
	}
}
