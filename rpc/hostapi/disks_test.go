package hostapi_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/rpctest"
)

// fakeDisks has volumes and snapshots of any name, each with the same chunks. The name "broken" fails.
type fakeDisks struct {
	hostapi.Disks
	chunks int
	data   []byte
	// written gets the number of chunks of each write, or -1 if the write has failed.
	written chan int
}

var errBroken = errors.New("the disk is broken")

// parts returns a function that returns each chunk, and then end.
func (d fakeDisks) parts(end error) func() (*logv1.VolumeData, error) {
	sent := 0
	return func() (*logv1.VolumeData, error) {
		sent++
		if sent > d.chunks {
			return nil, end
		}
		return &logv1.VolumeData{Part: &logv1.VolumeData_Chunk{Chunk: &logv1.VolumeChunk{Offset: uint64(sent), Data: d.data}}}, nil
	}
}

func (d fakeDisks) ReadDisk(_ context.Context, volume string, send func(*logv1.VolumeData) error) error {
	for next := d.parts(io.EOF); ; {
		part, err := next()
		if err != nil {
			return failBroken(volume)
		}
		if err := send(part); err != nil {
			return err
		}
	}
}

func (d fakeDisks) WriteVolume(_ context.Context, volume string, next func() (*logv1.VolumeData, error)) ([]string, error) {
	err := failBroken(volume)
	for n := 0; err == nil; n++ {
		if _, err = next(); err == io.EOF {
			d.written <- n
			return nil, nil
		}
	}
	d.written <- -1
	return nil, err
}

func (fakeDisks) ListOrphanedDisks() ([]*logv1.OrphanedDisk, error) {
	return []*logv1.OrphanedDisk{{Id: "a"}}, nil
}
func (fakeDisks) AdoptOrphanedDisk(_ context.Context, id, _ string) error { return failBroken(id) }
func (fakeDisks) DeleteOrphanedDisk(id string) error                      { return failBroken(id) }

func failBroken(name string) error {
	if name == "broken" {
		return errBroken
	}
	return nil
}

// startDisks returns the client of a server, and a host whose disks have some MiB.
func startDisks(t testing.TB, mib int) (*hostapi.Client, *rpctest.Node, fakeDisks) {
	disks := fakeDisks{chunks: mib << 20 / chunk.Size, data: make([]byte, chunk.Size), written: make(chan int, 1)}
	rand.Read(disks.data)
	quiet := slog.New(slog.DiscardHandler)
	server := &rpctest.Node{Log: quiet}
	host := &rpctest.Node{HostOnly: true, Disks: disks, Log: quiet}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, server, host)
	return server.Server.Hosts, host, disks
}

func TestReadDiskReportsALateFailure(t *testing.T) {
	c, host, disks := startDisks(t, 1)
	for uid, want := range map[string]string{"1-1": "<nil>", "broken": "n2: the disk is broken"} {
		var got []byte
		err := c.ReadDisk(t.Context(), host.State.Node(host.ID), uid, func(part *logv1.VolumeData) error {
			got = append(got, part.GetChunk().GetData()...)
			return nil
		})
		if fmt.Sprint(err) != want || !bytes.Equal(got, bytes.Repeat(disks.data, disks.chunks)) {
			t.Errorf("%s: %d bytes, %v", uid, len(got), err)
		}
	}
}

func TestWriteDiskIsAtomic(t *testing.T) {
	c, host, disks := startDisks(t, 16) // more than sockets hold
	for _, test := range []struct {
		uid     string
		end     error
		written int
		want    string
	}{
		{"1-1", io.EOF, disks.chunks, "<nil>"},
		{"1-1", errors.New("the client has left"), -1, "the client has left"},
		{"broken", io.EOF, -1, "n2: the disk is broken"},
	} {
		_, err := c.WriteDisk(t.Context(), host.State.Node(host.ID), test.uid, disks.parts(test.end))
		if written := <-disks.written; fmt.Sprint(err) != test.want || written != test.written {
			t.Errorf("%+v: %d chunks, %v", test, written, err)
		}
	}
}

// The caller deletes the new volume after a failure. Without a response, that volume may have the only copy.
func TestAdoptOrphanedDiskDistinguishesFailureFromNoResponse(t *testing.T) {
	c, host, _ := startDisks(t, 0)
	ctx := t.Context()
	n := host.State.Node(host.ID)
	list, err := c.ListOrphanedDisks(ctx, n)
	if err = errors.Join(err, c.AdoptOrphanedDisk(ctx, n, "a", "1-1"), c.DeleteOrphanedDisk(ctx, n, "a")); err != nil || len(list) != 1 {
		t.Errorf("%v, %v", list, err)
	}
	if err := c.AdoptOrphanedDisk(ctx, n, "broken", "1-1"); err == nil || errors.As(err, new(*apierr.Refusal)) {
		t.Errorf("a failure: %#v", err)
	}
	host.Server.Close()
	if err := c.AdoptOrphanedDisk(ctx, n, "a", "1-1"); !errors.As(err, new(*apierr.Refusal)) {
		t.Errorf("no response: %#v", err)
	}
}

// BenchmarkDiskTransfer copies a disk between two nodes, with TLS and a ticket. The CPU time is that of both sides.
func BenchmarkDiskTransfer(b *testing.B) {
	const mib = 256
	c, host, disks := startDisks(b, mib)
	n := host.State.Node(host.ID)
	disk := "1-1"
	run := func(name string, transfer func() error) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(mib << 20)
			start := cpuSeconds()
			for b.Loop() {
				if err := transfer(); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric((cpuSeconds()-start)/float64(b.N)*1024/mib, "cpu-s/GiB")
		})
	}
	run("read", func() error { return c.ReadDisk(b.Context(), n, disk, func(*logv1.VolumeData) error { return nil }) })
	run("write", func() error {
		_, err := c.WriteDisk(b.Context(), n, disk, disks.parts(io.EOF))
		if err == nil {
			<-disks.written
		}
		return err
	})
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
