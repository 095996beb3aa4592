package store

import (
	"context"

	"google.golang.org/protobuf/encoding/protowire"
)

// ReadVersion returns the encoded VersionsResponse with the newest version of a key up to a revision. It encodes the call
// by hand, because the module needs only a few fields of folkmoot.proto.
func (s *Store) ReadVersion(ctx context.Context, key string, revision int64) ([]byte, error) {
	const (
		keyField         = 1
		maxRevisionField = 2
		limitField       = 3
	)
	request := appendText(nil, keyField, s.Namespace()+key)
	request = appendNumber(request, maxRevisionField, revision)
	request = appendNumber(request, limitField, 1)
	return s.Read(ctx, "/folkmootpb.History/Versions", request)
}

// NumberField returns an integer or a boolean of a protobuf message; 0 if it is missing.
func NumberField(message []byte, wanted protowire.Number) uint64 {
	for {
		number, wireType, length := protowire.ConsumeField(message)
		if length < 0 {
			return 0
		}
		if number == wanted && wireType == protowire.VarintType {
			_, _, tagLength := protowire.ConsumeTag(message)
			value, _ := protowire.ConsumeVarint(message[tagLength:])
			return value
		}
		message = message[length:]
	}
}
