// One node of a hashicorp/raft cluster with its BoltDB store and log cache.
// ../__init__.py describes the arguments and the output.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"io/ioutil"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

type fsm struct{ applied uint64 }

func (f *fsm) Apply(*raft.Log) interface{}         { f.applied++; return nil }
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) { return f, nil }
func (f *fsm) Restore(io.ReadCloser) error         { return nil }
func (f *fsm) Persist(s raft.SnapshotSink) error   { return s.Close() }
func (f *fsm) Release()                            {}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func main() {
	id, err := strconv.Atoi(os.Args[1])
	must(err)
	dir := os.Args[2]
	inFlight, err := strconv.Atoi(os.Args[3])
	must(err)
	seconds, err := strconv.ParseFloat(os.Args[4], 64)
	must(err)
	addresses := os.Args[5:]
	store, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	must(err)
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(addresses[id])
	config.LogOutput = ioutil.Discard
	config.MaxAppendEntries = 1024 // the most it allows
	cached, err := raft.NewLogCache(8192, store)
	must(err)
	transport, err := raft.NewTCPTransport(addresses[id], nil, 3, 5*time.Second, ioutil.Discard)
	must(err)
	snapshots := raft.NewInmemSnapshotStore()
	if id == 0 {
		var members raft.Configuration
		for _, a := range addresses {
			members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(a), Address: raft.ServerAddress(a)})
		}
		must(raft.BootstrapCluster(config, cached, store, snapshots, transport, members))
	}
	node, err := raft.NewRaft(config, &fsm{}, cached, store, snapshots, transport)
	must(err)
	if id != 0 {
		time.Sleep(10 * time.Minute) // stopped from outside
		return
	}
	for node.State() != raft.Leader {
		time.Sleep(20 * time.Millisecond)
	}
	time.Sleep(time.Second)
	payload := make([]byte, 100)
	var mutex sync.Mutex
	var wait sync.WaitGroup
	var latencies []float64
	start := time.Now().Add(500 * time.Millisecond) // after a warm-up
	deadline := start.Add(time.Duration(seconds * float64(time.Second)))
	for i := 0; i < inFlight; i++ {
		wait.Add(1)
		go func() {
			defer wait.Done()
			var mine []float64
			for time.Now().Before(deadline) {
				t := time.Now()
				must(node.Apply(payload, 0).Error())
				if t.After(start) {
					mine = append(mine, float64(time.Since(t).Microseconds())/1e3)
				}
			}
			mutex.Lock()
			latencies = append(latencies, mine...)
			mutex.Unlock()
		}()
	}
	wait.Wait()
	elapsed := time.Since(start).Seconds()
	sort.Float64s(latencies)
	n := len(latencies)
	must(json.NewEncoder(os.Stdout).Encode(map[string]interface{}{
		"ops_per_second": float64(n) / elapsed, "p50_ms": latencies[n/2], "p99_ms": latencies[n*99/100],
	}))
	os.Exit(0)
}
