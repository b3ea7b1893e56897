package executor

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
)

// asRunner makes the guests of a rig start in the other way: from a runner with the layout and the options of those
// that microvm.nix builds (71beea0, with Blixard's modules). A scenario still describes an image, and the bench converts
// each of its actions.
func asRunner(newRig func(*testing.T) rig) func(*testing.T) rig {
	return func(t *testing.T) rig {
		r := newRig(t)
		store := &runnerStore{fakeNix: newFakeNix(t), rig: r}
		r.cfg.Nix = store.fakeNix
		r.agent = r.agent && fileExists(vmmPath("blixard-guest")) // a runner's guest gets its agent from the host
		if r.agent {
			r.cfg.Agent = vmmPath("blixard-guest")
		}
		r.reopenHost()

		r.check(errors.Join(os.Chmod(filepath.Dir(store.dir), 0o755), os.Chmod(store.dir, 0o755)))
		if os.Geteuid() == 0 && testKVM() == kvm.No { // with KVM, the user microvm has the right group
			r.h.nix.User = &shim.User{UID: 65534, GID: 65533}
		}
		if r.socket == driver.QMPSocket {
			r.button = ""             // the guest reacts to the keys or to the button, whichever is first
			delete(r.exits, "exit=7") // microvm.nix has no device for an exit code
		}

		r.convert = store.convert
		return r
	}
}

// runnerStore is the Nix store of asRunner.
type runnerStore struct {
	*fakeNix
	rig rig
	// preStart is microvm.preStart.
	preStart string
}

// runnerGuest is the microvm.* options of a runner.
type runnerGuest struct {
	program, kernel, initrd, params string
	memoryMiB                       uint64
	volumes                         []*blixardv1.Disk
}

// convert replaces the image of an action with a runner. The guest prints its attempt, so each attempt has its own runner.
func (s *runnerStore) convert(action *vmm.Action) {
	image := action.Assignment
	if image == nil {
		return
	}
	runner := filepath.Join(s.dir, fmt.Sprintf("runner-%s-%d", action.Instance.UID, action.Instance.Attempt))
	if !fileExists(runner) {
		s.script = s.filesOf(runner, s.guestOf(action.Instance, image))
		s.writeRunner(runner)
	}

	a := proto.CloneOf(image)
	a.SpecGeneration = action.Instance.Attempt
	a.Runner = &logv1.Runner{StorePath: runner}
	a.Spec.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{StorePath: runner}}
	action.Assignment = a
}

func (s *runnerStore) guestOf(instance shim.Instance, a *logv1.Assignment) runnerGuest {
	r := s.rig
	image := a.Spec.GetBoot()
	nics, err := network.NICsOf(a)
	r.check(err)
	params, err := driver.Boot{Name: a.Name, Instance: instance, Image: image, NICs: nics}.CommandLine("quiet")
	r.check(err)

	kernel, kernelErr := r.store.Path(s.t.Context(), image.Kernel.Digest)
	initrd, initrdErr := r.store.Path(s.t.Context(), image.Initrd.Digest)
	program, programErr := exec.LookPath(r.h.installed(a.Hypervisor).program)
	r.check(errors.Join(kernelErr, initrdErr, programErr))
	if !r.real { // the directory of a fake is private
		program = s.add(program, "bin/"+r.kind.Program)
	}
	return runnerGuest{
		program: program, kernel: s.add(kernel, "kernel"), initrd: s.add(initrd, "initrd"),
		params: params, memoryMiB: a.Spec.MemoryMiB(), volumes: image.Disks,
	}
}

// add puts a file into the store, where each user can read it, and returns its path.
func (s *runnerStore) add(file, name string) string {
	path := filepath.Join(s.dir, name)
	if !fileExists(path) {
		s.rig.check(errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Link(file, path), os.Chmod(path, 0o755)))
	}
	return path
}

// filesOf returns a value for fakeNix.script.
func (s *runnerStore) filesOf(runner string, guest runnerGuest) map[string]string {
	preStart := "set -eou pipefail\n" + s.preStart + "\n# The host attaches " + nix.AgentImage + " if microvm-run contains this sentence.\n"
	for _, volume := range guest.volumes {
		preStart += fmt.Sprintf("if [ ! -e '%s.img' ]; then\n  truncate -s %dM '%[1]s.img'\nfi\n", volume.Name, volume.SizeBytes>>20)
	}

	files := map[string]string{}
	var argv []string
	switch s.rig.kind.Hypervisor {
	case cloudKind:
		files["share/microvm/hypervisor"] = "cloud-hypervisor\n"
		preStart += "rm -f 'nixos.sock'\nrm -f notify.vsock notify.vsock_8888\n"
		argv = s.withAgentDisk(guest).cloudArgv()
	case firecrackerKind:
		files["share/microvm/hypervisor"] = "firecracker\n"
		files["share/firecracker.json"] = s.withAgentDisk(guest).firecrackerConfig()
		preStart += "if [ -e 'nixos.sock' ]; then\n  mv 'nixos.sock' 'nixos.sock.old'\nfi\nrm -f notify.vsock notify.vsock_*\n"
		argv = []string{guest.program, "--config-file", runner + "/share/firecracker.json", "--api-sock", "nixos.sock", "--enable-pci"}
	default:
		preStart += "# The host appends " + nix.ArgsEnv + " to the last command if microvm-run contains that name.\n"
		argv = guest.qemuArgv()
	}

	files["microvm-run"] = "#!/bin/bash\n" + preStart + "runtime_args=\n\n" +
		`exec -a "microvm@nixos" ` + escapeShellArgs(argv) + " ${runtime_args:-}\n\n"
	return files
}

// agentDisk is the volume that the module core/agent.nix adds for cloud-hypervisor and Firecracker.
var agentDisk = &blixardv1.Disk{Name: strings.TrimSuffix(nix.AgentImage, ".img"), ReadOnly: true}

// withAgentDisk adds agentDisk if the host has an agent, and tells the test guest the names of its disks.
func (s *runnerStore) withAgentDisk(guest runnerGuest) runnerGuest {
	var names []string
	for _, volume := range guest.volumes {
		names = append(names, volume.Name)
	}
	if s.rig.cfg.Agent != "" {
		guest.volumes = append(slices.Clone(guest.volumes), agentDisk)
		names = append(names, "blixard-agent")
	}
	guest.params += " blixard.agent=vsock blixard.disks=" + strings.Join(names, ",")
	return guest
}

func (g runnerGuest) qemuArgv() []string {
	argv := []string{
		g.program, "-name", "nixos", "-M", "microvm,accel=kvm:tcg,acpi=on,mem-merge=on,pcie=off,pic=off,pit=off,rtc=on,usb=off",
		"-m", fmt.Sprint(g.memoryMiB, "M"), "-smp", "1", "-nodefaults", "-no-user-config", "-no-reboot",
		"-kernel", g.kernel, "-initrd", g.initrd, "-chardev", "stdio,id=stdio,signal=off", "-device", "virtio-rng-device",
		"-serial", "chardev:stdio", "-enable-kvm", "-cpu", "host,+x2apic,-sgx", "-device", "i8042",
		"-append", "console=ttyS0 reboot=t panic=-1 nokaslr mitigations=off cryptomgr.notests " + g.params,
		"-nographic", "-sandbox", "on", "-qmp", "unix:nixos.sock,server,nowait",
		"-device", "virtio-balloon-device,free-page-reporting=on,id=balloon0,deflate-on-oom=on",
	}
	for _, volume := range g.volumes {
		argv = append(argv,
			"-drive", fmt.Sprintf("id=%s,format=raw,file=%[1]s.img,if=none,discard=unmap,read-only=off", volume.Name),
			"-device", fmt.Sprintf("virtio-blk-device,drive=%s,serial=%[1]s", volume.Name))
	}
	return argv
}

func (g runnerGuest) cloudArgv() []string {
	argv := []string{
		g.program, "--cpus", "boot=1", "--watchdog", "--kernel", g.kernel, "--initramfs", g.initrd,
		"--cmdline", "console=ttyS0 reboot=t panic=-1 " + g.params, "--seccomp", "true",
		"--memory", fmt.Sprintf("mergeable=on,shared=off,size=%dM", g.memoryMiB),
		"--platform", "oem_strings=[io.systemd.credential:vmm.notify_socket=vsock-stream:2:8888]",
		"--console", "null", "--serial", "tty", "--vsock", "cid=3,socket=notify.vsock",
		"--balloon", "deflate_on_oom=on,free_page_reporting=on,size=0M",
	}
	if len(g.volumes) > 0 {
		argv = append(argv, "--disk")
	}
	for _, volume := range g.volumes {
		readOnly := map[bool]string{true: "on", false: "off"}[volume.ReadOnly]
		argv = append(argv, fmt.Sprintf("direct=off,image_type=raw,path=%s.img,readonly=%s", volume.Name, readOnly))
	}
	return append(argv, "--api-socket", "nixos.sock")
}

func (g runnerGuest) firecrackerConfig() string {
	type object = map[string]any
	drives := []object{}
	for _, volume := range g.volumes {
		image := volume.Name + ".img"
		drives = append(drives, object{"drive_id": image, "path_on_host": image, "is_root_device": false, "is_read_only": volume.ReadOnly, "io_engine": "Async"})
	}

	const args = "console=ttyS0,115200 reboot=k panic=1 i8042.noaux i8042.nomux i8042.nopnp i8042.dumbkbd "
	text, _ := json.Marshal(object{
		"boot-source":        object{"kernel_image_path": g.kernel, "initrd_path": g.initrd, "boot_args": args + g.params},
		"machine-config":     object{"vcpu_count": 1, "mem_size_mib": g.memoryMiB, "smt": true},
		"drives":             drives,
		"network-interfaces": []object{},
		"vsock":              object{"guest_cid": 3, "uds_path": "notify.vsock"},
	})
	return string(text)
}

// escapeShellArgs is the function of nixpkgs, which quotes only the arguments that need it.
func escapeShellArgs(argv []string) string {
	var words []string
	for _, arg := range argv {
		if strings.ContainsAny(arg, " =[") {
			arg = "'" + arg + "'"
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}

// A runner may format volumes for longer than a Stop waits for the hypervisor. The manager issues that Stop only once.
func TestStopReachesHypervisorThatStartsLate(t *testing.T) {
	t.Parallel()
	r := asRunner(cloudRig)(t)
	gate := filepath.Join(filepath.Dir(t.TempDir()), "gate")
	store := &runnerStore{fakeNix: r.cfg.Nix.(*fakeNix), rig: r, preStart: "while [ ! -e " + gate + " ]; do sleep 0.1; done"}
	r.convert = store.convert

	i := newInstance("1-1", 1)
	a := r.vm(i.UID, "")
	r.must(vmm.Start, i, a)
	if err := r.doVerb(vmm.Stop, i, a); err == nil {
		t.Error("a hypervisor that has not started has confirmed the stop")
	}
	r.check(os.WriteFile(gate, nil, 0o644))
	r.awaitExit(i, vocab.Exited)
	r.awaitConsole(i.UID, "power button, shutting down")
}
