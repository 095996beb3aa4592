// Command etcd is the latest upstream etcd, built from its Go modules because distribution packages are years behind.
// The differential test uses it as the reference.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
