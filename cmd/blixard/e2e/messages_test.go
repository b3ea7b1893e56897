package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/mtls"
)

func TestCreateExplainsWhyVMDoesNotStart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	junk := filepath.Join(t.TempDir(), "junk")
	if err := os.WriteFile(junk, []byte("no kernel"), 0o600); err != nil {
		t.Fatal(err)
	}
	// A VM that is too large for every host is reported at once, and so is a label that no
	// host has.
	c.Fails(failure.ExitConflict, []string{"no host can run it", "has only 4096 MiB of memory, and 100000 MiB are needed"},
		"vm", "create", "huge", "--memory", "100000", "--process", "--", "/bin/true")
	c.Fails(failure.ExitConflict, []string{"no host can run it", "does not have the label zone=mars"},
		"vm", "create", "mars", "--require", "zone=mars", "--process", "--", "/bin/true")
	// Even without a terminal, the reason is printed before the timeout.
	c.Fill()
	r := c.Fails(failure.ExitTimeout, []string{"last seen: Pending", "explain far"},
		"--timeout", "10s", "vm", "create", "far", "--memory", "3000", "--process", "--", "/bin/sleep", "1000")
	if n := strings.Count(r.err, "create far: Pending: no host"); n != 1 {
		t.Errorf("said %d times:\n%s", n, r.err)
	}
	c.Must("--no-wait", "vm", "create", "bad", "--hypervisor", "process", "--require", "zone=mars", "--process", "--", "/bin/true")
	c.Fails(failure.ExitError, []string{"has no host"}, "logs", "bad")
	c.Must("image", "upload", junk, "junk")
	if r := c.Run("--no-wait", "vm", "create", "bare", "--kernel", "junk"); r.code == 0 {
		// Every server reports that a VM which never started has no console.
		for _, n := range c.nodes {
			r := c.Run("--server", n.Address, "logs", "bare")
			if r.code != failure.ExitError || !strings.Contains(r.err, "no console") || strings.Contains(r.err, "does not respond") {
				t.Errorf("asked %s: %v", n.Name, r)
			}
		}
	}
}

// An interrupted command reports that the cluster continues, and how to check on it.
func TestInterruptedWaitGivesAdvice(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Fill()
	cmd := c.Command(testContext(t), "vm", "create", "far", "--memory", "3000", "--process", "--", "/bin/sleep", "1000")
	var said strings.Builder
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c.Eventually(time.Minute, "the VM exists", func() error {
		if r := c.Run("vm", "get", "far"); r.code != 0 {
			return failure.Usagef("%v", r)
		}
		return nil
	})
	time.Sleep(3 * time.Second)
	cmd.Process.Signal(syscall.SIGINT)
	cmd.Wait()
	if code := cmd.ProcessState.ExitCode(); code != failure.ExitInterrupted || !strings.Contains(said.String(), "the cluster continues") || !strings.Contains(said.String(), "explain far") {
		t.Errorf("exit %d:\n%s", code, said.String())
	}
}

func TestJoinFailsFastWithoutServer(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.Add().Start().Await()
	nobody := freeAddress(t)
	began := time.Now()
	c.Fails(failure.ExitConflict, []string{"cannot ask " + nobody, "refused"}, "cluster", "join", mtls.NewToken(mtls.Authority{}, []string{nobody}).String())
	if d := time.Since(began); d > 20*time.Second {
		t.Errorf("that took %s", d)
	}
}

// Missing or exhausted resources get an explanation, and an exit code that scripts can distinguish.
func TestUnavailableResourcesAreExplained(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Fails(failure.ExitNotFound, []string{`no VM named "nope"`, "vm list"}, "events", "--vm", "nope")
	c.Must(createTicker("some")...)
	if out := c.Must("events", "--vm", "some"); !strings.Contains(out, "VMPlaced") {
		t.Errorf("events: %s", out)
	}
	c.Must("network", "create", "tiny", "10.253.77.0/30") // the gateway and one VM
	c.Fails(failure.ExitConflict, []string{"overlaps the network tiny"}, "network", "create", "other", "10.253.0.0/16", "--bridge", "br9")
	c.Fails(failure.ExitUsage, []string{"a program uses the network of its host", "remove the interfaces"}, createTicker("p", "--network", "tiny")...)
	kernel := filepath.Join(t.TempDir(), "kernel")
	if err := os.WriteFile(kernel, []byte("\x7fELF not really"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Must("image", "upload", kernel, "kernel")
	image := func(name string, more ...string) []string {
		return append([]string{"--no-wait", "vm", "create", name, "--kernel", "kernel", "--network", "tiny"}, more...)
	}
	if r := c.Run(image("one")...); r.code != 0 {
		t.Fatal(r)
	}
	c.Fails(failure.ExitConflict, []string{"the network tiny has no free address", "network get tiny"}, image("two")...)
	c.Fails(failure.ExitUsage, []string{"port 80 of the host at 127.0.0.1 is not the VM's", "remove the address"}, image("three", "--liveness", "tcp://127.0.0.1:80")...)
}
