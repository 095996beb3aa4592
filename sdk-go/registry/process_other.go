//go:build !unix

package registry

// On other systems, only its lease shows that a worker has died.

func pidNamespace() string  { return "" }
func hasExited(uint32) bool { return false }
