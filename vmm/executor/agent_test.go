package executor

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/fstest"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
)

// Programs, copies, health checks and the console reach the guest, also after a restart of the daemon.
func testAgent(t *testing.T, r rig) {
	if !r.agent {
		t.Skip("only a real guest has an agent")
	}
	i := newInstance("c-agent", 1)
	a := r.vm("c-agent", "")
	a.Spec.GetBoot().Cmdline = "" // no ticks between the echoes of the console
	r.checkAgent(t, i, a)
}

// The runners of microvm.nix have the agent and the console, too. The scripts here have the command lines of
// microvm.nix, and the test guest starts the agent from its disk, as NixOS does.
func TestNixRunnerHasAgentOverVsock(t *testing.T) {
	t.Parallel()
	const args = "console=ttyS0 quiet blixard.agent=vsock blixard.disks=blixard-agent"
	for program, script := range map[string]string{
		"cloud-hypervisor": `exec $program --cpus boot=1 --memory size=128M --kernel $kernel --initramfs $initrd --cmdline "` + args + `" ` +
			`--seccomp true --console null --serial tty --vsock cid=3,socket=notify.vsock --disk path=.agent.img,readonly=on,image_type=raw --api-socket a.sock`,
		"firecracker": `cat >c.json <<END
			{"boot-source": {"kernel_image_path": "$kernel", "initrd_path": "$initrd", "boot_args": "reboot=k i8042.noaux ` + args + `"},
			"drives": [{"drive_id": ".agent.img", "path_on_host": ".agent.img", "is_root_device": false, "is_read_only": true}],
			"machine-config": {"vcpu_count": 1, "mem_size_mib": 128}, "vsock": {"guest_cid": 3, "uds_path": "notify.vsock"}}` +
			"\nEND\nexec $program --config-file c.json --api-sock a.sock --enable-pci",
	} {
		t.Run(program, func(t *testing.T) {
			skipWithoutVMMs(t, []string{program, "blixard-guest"})
			s := newFakeNix(t)
			b := newGuestBench(t, func(c *Config) {
				c.Nix = s
				c.Agent = vmmPath("blixard-guest")
			})
			kernel, kernelErr := b.store.Path(t.Context(), b.kernel.Digest)
			initrd, initrdErr := b.store.Path(t.Context(), b.initrd.Digest)
			if err := errors.Join(kernelErr, initrdErr); err != nil {
				t.Fatal(err)
			}
			s.script = map[string]string{
				"share/microvm/hypervisor": program,
				"microvm-run":              fmt.Sprintf("program=%s kernel=%s initrd=%s\n# The host attaches .agent.img\n%s", vmmPath(program), kernel, initrd, script),
				"microvm-shutdown":         "kill $MAINPID",
			}
			i := newInstance("1-1", 1)
			b.buildRunner(i, flakeVM(i.UID, 1))
			rig{bench: b.bench}.checkAgent(t, i, flakeVM(i.UID, 1))
		})
	}
}

// checkAgent starts a VM with the test guest, uses its agent and its console, and removes the VM.
func (r rig) checkAgent(t *testing.T, i shim.Instance, a *logv1.Assignment) {
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	content := strings.Repeat("\xfe\x00 more than one window ", 50_000)
	err := r.h.WithAgent(t.Context(), i.UID, func(c *agent.Client) error { // waits for the boot
		var files bytes.Buffer
		w := tar.NewWriter(&files)
		if err := cmp.Or(w.AddFS(fstest.MapFS{"copied": {Data: []byte(content), Mode: 0o644}}), w.Close()); err != nil {
			return err
		}
		return c.CopyTo(t.Context(), agent.Copy{Path: "/tmp"}, &files)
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
