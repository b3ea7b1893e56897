package executor

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"strings"
	"testing"
	"testing/fstest"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// Programs, copies, health checks and the console reach the guest, also after a restart of the daemon.
func testAgent(t *testing.T, r rig) {
	if !r.agent {
		t.Skip("only a real guest has an agent")
	}
	i := newInstance("c-agent", 1)
	a := r.vm("c-agent", "")
	a.Spec.GetBoot().Cmdline = "" // no ticks between the echoes of the console
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	content := strings.Repeat("\xfe\x00 more than one window ", 50_000)
	err := r.h.WithAgent(t.Context(), i.UID, func(c *agent.Client) error { // waits for the boot
		var files bytes.Buffer
		w := tar.NewWriter(&files)
		if err := cmp.Or(w.AddFS(fstest.MapFS{"copied": {Data: []byte(content), Mode: 0o644}}), w.Close()); err != nil {
			return err
		}
		_, err := c.CopyTo(t.Context(), agent.Copy{Path: "/tmp"}, &files)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, daemon := range []string{"first", "second"} {
		if got, err := runInGuest(t.Context(), r.h, i.UID, "cat", "/tmp/copied"); got != content {
			t.Errorf("the %s daemon reads %d of %d bytes: %v", daemon, len(got), len(content), err)
		}
		health := &blixardv1.Health{Probe: &blixardv1.Health_Agent{}, Timeout: blixardv1.Milliseconds(uint32(waitTimeout.Milliseconds()))}
		if _, err := r.doAction(vmm.Action{Verb: vmm.Probe, Instance: i, Health: health}); err != nil {
			t.Errorf("the health check of the %s daemon: %v", daemon, err)
		}
		if err := r.h.WriteConsole(t.Context(), i.UID, []byte(daemon+"\x01\r")); err != nil {
			t.Error(err)
		}
		r.awaitConsole(i.UID, daemon+"^A") // the echo of the guest's terminal
		r.reopenHost()
		r.awaitReady(i)
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	if _, err := runInGuest(t.Context(), r.h, i.UID, "true"); !errors.Is(err, ErrNotRunning) {
		t.Errorf("after the exit: %v", err)
	}
	r.must(vmm.Remove, i, nil)
}
