package registry

import (
	"net/netip"
	"strconv"
	"strings"
)

// The limits of DNS on a name, and on each part between its dots.
const (
	hostBytesMax     = 253
	hostPartBytesMax = 63
)

var broadcast = netip.MustParseAddr("255.255.255.255")

// splitAddress splits host:port or [IPv6]:port. It returns any other text whole, with the port 0.
func splitAddress(address string) (host string, port uint16) {
	colon := strings.LastIndexByte(address, ':')
	number, err := strconv.ParseUint(address[colon+1:], 10, 16)
	if colon < 0 || err != nil || number == 0 {
		return address, 0
	}

	host = address[:colon]
	isIPv6 := strings.Contains(host, ":")
	hasBrackets := strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]")
	if isIPv6 != hasBrackets {
		return address, 0
	}
	if hasBrackets {
		host = host[1 : len(host)-1]
	}
	return host, uint16(number)
}

// isCallable reports whether host is the IP address of one machine, or a host name.
func isCallable(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Zone() == "" && isOneMachine(ip.Unmap())
	}

	name := strings.TrimSuffix(host, ".")
	if len(name) > hostBytesMax {
		return false
	}
	parts := strings.Split(name, ".")
	for _, part := range parts {
		if !isHostPart(part) {
			return false
		}
	}
	return !isNumber(parts[len(parts)-1])
}

func isOneMachine(ip netip.Addr) bool {
	if ip.Is4() {
		// 0.0.0.0/8 means "this network", and is no destination.
		return ip.As4()[0] != 0 && !ip.IsMulticast() && ip != broadcast
	}
	return !ip.IsUnspecified() && !ip.IsMulticast() && !ip.IsLinkLocalUnicast()
}

func isHostPart(part string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
	hasValidLength := part != "" && len(part) <= hostPartBytesMax
	return hasValidLength && strings.Trim(part, "-") == part && strings.Trim(part, allowed) == ""
}

// isNumber reports whether resolvers read a name that ends with this part as an IP address, such as 10.1 or 0x0.
// The id of a container can have twelve digits, so only numbers of 32 bits count.
func isNumber(part string) bool {
	base := 10
	digits, isHex := strings.CutPrefix(strings.ToLower(part), "0x")
	if isHex {
		base = 16
	}
	_, err := strconv.ParseUint(digits, base, 32)
	return err == nil
}
