// Command etcd is upstream's, untouched, with a heap that a lab may have trimmed.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"

	"kuorum/upstream/heap"
)

func main() {
	go heap.Trim()
	etcdmain.Main(os.Args)
}
