package blockserver

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

func TestSyncWaitsForEachInSyncCopy(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	writer := r.writer.daemon.Load()
	g.write(0, "not flushed")
	await(t, "the mirror is in sync", r.isInSync)
	check(t, writer.Sync(t.Context(), g.name))
	r.requireEqual()

	// The mirror lacks the next write, and the cluster can't drop it.
	r.with(func() { r.noQuorum = true })
	r.mirror.crash()
	g.write(0, "only here")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := writer.Sync(ctx, g.name); err == nil {
		t.Fatal("the sync has succeeded, although an in-sync copy lacks a write")
	}
}

func TestProbesGetZerosOnlyUntilTheMarkIsRemoved(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	r.probeMark = filepath.Join(t.TempDir(), "mark")
	check(t, os.WriteFile(r.probeMark, nil, 0o600))
	g := r.startGuest()
	read := func() string {
		data := make([]byte, 4)
		g.expect(nbd.OK, data)
		return string(data)
	}

	g.send(nbd.Read, 0, 4, nil)
	if got := read(); got != strings.Repeat("\x00", 4) {
		t.Fatalf("the probe has read %q", got)
	}

	check(t, os.Remove(r.probeMark))
	g.send(nbd.Read, 0, 4, nil)
	g.expectSilence(200 * time.Millisecond)
	r.activate(g)
	if got := read(); got != "old!" {
		t.Fatalf("the guest has read %q", got)
	}
}
