package e2e

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// TestDefaultLeasesHoldUnderLoad is the second half of 'scripts/test-slow leases'. PostgreSQL and three more guests are
// busy, all disks and links are saturated, and the daemons restart in turn.
func TestDefaultLeasesHoldUnderLoad(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	const restartInterval = 20 * time.Second

	c := startLeaseCluster(t, databaseVM, webVM)
	c.gather()
	instances := c.instancesOn(c.writer, c.vms...)
	for _, n := range c.nodes {
		instances = append(instances, c.runBusyGuest(n))
	}

	start := time.Now()
	commitsBefore := len(c.commits())
	load := c.saturateDisksAndLinks()
	restarts := 0
	for ; time.Since(start) < longOutage(10*time.Minute); restarts++ {
		time.Sleep(restartInterval)
		n := c.nodes[restarts%len(c.nodes)]
		n.Stop()
		n.Start().Await()
		c.AwaitReady()
	}
	t.Logf("in %.0f s: %d restarts, %d commits, %d MiB to the disks, %d MiB through the links; load average %s", time.Since(start).Seconds(),
		restarts, len(c.commits())-commitsBefore, load.diskBytes.Load()/mebibyte, load.linkBytes.Load()/mebibyte, loadAverage())
	load.stop()

	events := c.eventsSince(start)
	t.Logf("events:%s", timeline(events, start))
	for _, kind := range []vocab.EventType{vocab.EventHostFenced, vocab.EventCopyDropped} {
		if event := firstEvent(events, kind); event != nil {
			t.Errorf("the load has caused %s: %s", kind, event.Message)
		}
	}
	for _, i := range instances {
		suspension := i.awaitSuspended(false)
		t.Logf("%s: %d suspensions, the longest of %.3f s", i.name, suspension.Count, time.Duration(suspension.Longest).Seconds())
	}
	c.checkCommits()
}

// runBusyGuest starts a VM with a short lease on a host. The guest uses all the CPU that it gets.
func (c *leaseCluster) runBusyGuest(host *Node) instance {
	c.t.Helper()
	name := "busy-" + host.Name
	others := c.withoutNode(host).nodes
	for _, n := range others {
		c.Must("node", "cordon", n.Name)
	}
	c.Must("run", "-d", "--name", name, "--on-host-loss", "replace", "--copies", "1", "-m", "256m", imageOfVM[webVM], "sh", "-c", "while :; do :; done")
	for _, n := range others {
		c.Must("node", "uncordon", n.Name)
	}
	return c.instancesOn(host, name)[0]
}

// saturation is the load on all disks and links.
type saturation struct {
	diskBytes, linkBytes atomic.Int64
	stop                 func()
}

// saturateDisksAndLinks writes to the disk of each machine, and sends from each machine to the next. So each link is
// full in both directions.
func (c *leaseCluster) saturateDisksAndLinks() *saturation {
	c.t.Helper()
	// Without a limit, a virtual link would only use the CPU. Its queue holds the packets of 50 ms.
	const linkLimit = "root tbf rate 100mbit burst 128k latency 50ms"

	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	s := &saturation{stop: func() { cancel(); running.Wait() }}
	c.t.Cleanup(s.stop)
	repeat := func(count *atomic.Int64, write func() (int, error)) {
		running.Go(func() {
			for ctx.Err() == nil {
				written, err := write()
				if err != nil && ctx.Err() == nil {
					c.t.Errorf("the load has ended early: %v", err)
					return
				}
				count.Add(int64(written))
			}
		})
	}

	data := make([]byte, 32*mebibyte)
	orPanic(rand.Read(data))
	for i, n := range c.nodes {
		c.lan.Run("tc qdisc add dev port%d %s", c.indexOf(n), linkLimit)
		c.machines[n].Run("tc qdisc add dev eth0 %s", linkLimit)
		link := c.connectToSink(ctx, n, c.nodes[(i+1)%len(c.nodes)])
		repeat(&s.linkBytes, func() (int, error) { return link.Write(data[:mebibyte]) })
		repeat(&s.diskBytes, func() (int, error) { return writeAndSync(filepath.Join(n.DataDir, "load"), data) })
	}
	return s
}

// connectToSink returns a connection between two machines, whose receiver discards everything. The connection ends with ctx.
func (c *leaseCluster) connectToSink(ctx context.Context, from, to *Node) io.Writer {
	address := fmt.Sprintf("%s:9", netnstest.Address(c.indexOf(to)))
	listener, _ := c.machines[to].Listen(address)
	sender := orPanic(c.machines[from].Dial("tcp", nil, address, time.Minute))
	context.AfterFunc(ctx, func() { sender.Close() })

	receiver := orPanic(listener.Accept())
	go func() {
		defer receiver.Close()
		_, _ = io.Copy(io.Discard, receiver) // the sender reports errors
	}()
	return sender
}

func writeAndSync(path string, data []byte) (int, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return 0, err
	}
	written, err := file.Write(data)
	return written, errors.Join(err, file.Sync(), file.Close())
}
