package registry

import (
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	digits       = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
	digitBits    = 5
	timeLength   = 10
	randomLength = 16
)

// uniqueName returns a name that sorts by time: the milliseconds since 1970, and 80 random bits.
func uniqueName() string {
	nowMs := uint64(time.Now().UnixMilli())
	name := make([]byte, timeLength)
	for at := range name {
		shift := (timeLength - 1 - at) * digitBits
		name[at] = digits[(nowMs>>shift)%uint64(len(digits))]
	}
	return string(name) + randomDigits(randomLength)
}

func randomDigits(length int) string {
	text := make([]byte, length)
	for at := range text {
		text[at] = digits[store.UniqueNumber()%uint64(len(digits))]
	}
	return string(text)
}
