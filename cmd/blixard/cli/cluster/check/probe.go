package check

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

const (
	memoryBytes = 64 << 20
	diskBytes   = 64 << 20 // of the volume, and of the writable layer
	dataMiB     = 4
	// lowestPriority lets the user's VMs get a host first.
	lowestPriority = -1000
	noSecondHost   = "it needs a second working host with this hypervisor"
)

// probe is a test VM with a volume, whose files it serves with HTTP.
type probe struct {
	client *client.Client
	title  string // in the report
	name   string // of the VM and of the volume
	host   string // where the VM starts
	offer  *blixardv1.NodeHypervisor

	vm       *blixardv1.VM // as last seen
	checksum string        // printed by the guest, so it is only compared
}

// otherHosts returns the other hosts on which one of some probes has the same hypervisor.
func (p *probe) otherHosts(probes []*probe) (hosts []string) {
	for _, other := range probes {
		if other.host != p.host && other.offer.Hypervisor == p.offer.Hypervisor {
			hosts = append(hosts, other.host)
		}
	}
	return hosts
}

func (p *probe) spec(image string, copyCount uint32) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{
			Reference:  image,
			Entrypoint: []string{"httpd", "-f", "-h", "/data"},
			User:       "0",
			SizeBytes:  diskBytes,
			Guest:      &blixardv1.GuestOptions{Init: true}, // as process 1, httpd would ignore the stop signal
		}},
		Hypervisor:  p.offer.Hypervisor,
		MemoryBytes: memoryBytes,
		Volumes:     []*blixardv1.VolumeMount{{Volume: p.name, Disk: "data", MountPoint: "/data"}},
		Copies:      copyCount,
		Priority:    lowestPriority,
		Backup:      "off",
	}
}

// start creates the VM. Its volume leads it to the right host, so no node needs a label or a cordon.
func (p *probe) start(ctx context.Context, image string, copyCount uint32) outcome {
	volume := &blixardv1.VolumeSpec{SizeBytes: diskBytes, Backup: "off"}
	_, err := p.client.API.Volume.CreateVolume(ctx, &blixardv1.CreateVolumeRequest{Name: p.name, Labels: labels, Node: p.host, Spec: volume})
	if err != nil {
		return fail("the volume was not created").causedBy(err)
	}
	p.vm, err = p.client.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: p.name, Labels: labels, Spec: p.spec(image, copyCount)})
	if err != nil {
		return fail("the VM was not created").causedBy(err)
	}

	version := publicVersion(p.offer.Version)
	if err := p.await(ctx, cmdclient.VMStarted); err != nil {
		return p.failWithStatus(ctx, "version "+version+" did not start the VM", err)
	}
	if node := p.vm.Status.GetNode(); node != p.host {
		return fail("the VM has started on %s instead", node)
	}
	return pass("version %s runs the VM", version)
}

// greet runs the first command, which waits for the boot. It leaves a mark in memory, which a restart erases.
func (p *probe) greet(ctx context.Context) outcome {
	if _, err := p.exec(ctx, "touch /dev/shm/mark"); err != nil {
		return p.failWithStatus(ctx, "the guest did not run a command", err)
	}
	return pass("the guest has booted and run a command")
}

// confirmKVM compares the report of the host with the guest's kernel, which has the clock kvm-clock only under KVM.
func (p *probe) confirmKVM(ctx context.Context) outcome {
	clocks, err := p.exec(ctx, "cat /sys/devices/system/clocksource/clocksource0/available_clocksource")
	switch {
	case err != nil:
		return p.failWithStatus(ctx, "the guest can't list its clocks", err)
	case !p.offer.Kvm:
		return skip("the host has no usable KVM, and emulates the VM")
	case !strings.Contains(clocks, "kvm-clock"):
		return warn("the host reports KVM, but the guest has not found kvm-clock")
	}
	return pass("the host uses KVM, and the guest has kvm-clock")
}

func (p *probe) awaitCopies(ctx context.Context) outcome {
	if p.vm.Spec.GetCopies() < 2 {
		return skip(noSecondHost)
	}

	err := p.await(ctx, cmdclient.VMCopied)
	if err != nil || len(p.vm.Status.GetCopyNodes()) == 0 {
		return p.failWithStatus(ctx, "no other host has an in-sync copy", err)
	}
	return pass("%s has an in-sync copy", p.vm.Status.CopyNodes[0])
}

// write computes the checksum before the data reach the disk.
func (p *probe) write(ctx context.Context) outcome {
	var err error
	p.checksum, err = p.exec(ctx, fmt.Sprintf(`dd if=/dev/urandom of=/dev/shm/random bs=1M count=%d 2>/dev/null
		sha256sum </dev/shm/random
		dd if=/dev/shm/random of=/data/random bs=1M conv=fsync`, dataMiB))
	if err != nil {
		return p.failWithStatus(ctx, "the guest can't write to its volume", err)
	}
	return pass("%d MiB were written and synced", dataMiB)
}

// download gets the data of the first candidate on another host. Unlike a ping, that needs packets of the full size.
func (p *probe) download(ctx context.Context, candidates []*probe) outcome {
	i := slices.IndexFunc(candidates, func(other *probe) bool { return other.host != p.host })
	if i < 0 {
		return skip("it needs a test VM on another host")
	}
	peer := candidates[i]

	checksum, err := p.exec(ctx, "wget -q -Y off -O /dev/shm/download http://"+peer.name+"/random; sha256sum </dev/shm/download")
	if err != nil {
		return fail("the guest can't download from a VM on %s", peer.host).causedBy(err)
	}
	if checksum != peer.checksum {
		return fail("the data from a VM on %s have the wrong checksum", peer.host)
	}
	return pass("%d MiB were downloaded by name from a VM on %s", dataMiB, peer.host)
}

// The values for the last argument of move.
const (
	liveMove    = false
	offlineMove = true
)

// move prefers the target with the second copy, so that the next read shows what that copy has stored.
func (p *probe) move(ctx context.Context, targets []string, offline bool) outcome {
	if len(targets) == 0 {
		return skip(noSecondHost)
	}
	if !offline && p.offer.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		return skip("this check moves a running VM only under QEMU")
	}

	hasCopy := func(host string) bool { return slices.Contains(p.vm.Status.GetCopyNodes(), host) }
	target := targets[max(0, slices.IndexFunc(targets, hasCopy))]

	moving, err := p.client.API.VM.MigrateVM(ctx, &blixardv1.MigrateVMRequest{Name: p.name, Uid: p.vm.Uid, Node: target, Offline: offline})
	if !offline && client.ErrorDetail(err).GetMessageKey() == text.HostUnfitForMove.Name {
		return skip(target + " is not suitable, for example with another processor or QEMU").causedBy(err)
	}
	if err != nil {
		return fail("the move to %s did not begin", target).causedBy(err)
	}

	p.vm = moving
	if err := p.await(ctx, blixardv1.VMCondition_VM_CONDITION_MIGRATED); err != nil {
		return p.failWithStatus(ctx, "the VM did not arrive on "+target, err)
	}
	if offline {
		return pass("the VM has restarted on %s", target)
	}

	if _, err := p.exec(ctx, "test -e /dev/shm/mark"); err != nil {
		return p.failWithStatus(ctx, "the guest did not continue with its memory on "+target, err)
	}

	pause := p.vm.Status.GetMigration().GetDowntime().AsDuration()
	if pause == 0 {
		return pass("the guest continues on %s; the cluster has not recorded its pause", target)
	}
	return pass("the guest continues on %s, after a pause of %s", target, pause)
}

// read empties the guest's cache first, because a live move takes that along.
func (p *probe) read(ctx context.Context) outcome {
	checksum, err := p.exec(ctx, "echo 1 >/proc/sys/vm/drop_caches; sha256sum </data/random")
	if err != nil {
		return p.failWithStatus(ctx, "the guest can't read its volume", err)
	}
	if checksum != p.checksum {
		return fail("the data on %s differ from those that were written", p.vm.Status.GetNode())
	}
	return pass("the data on %s have the right checksum", p.vm.Status.GetNode())
}

func (p *probe) await(ctx context.Context, condition blixardv1.VMCondition) error {
	vm, err := p.client.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: p.name, Uid: p.vm.Uid, Revision: p.vm.Revision, Condition: condition})
	if err != nil {
		return err
	}
	p.vm = vm
	return nil
}

// failWithStatus returns a failure with the state of the VM, which will be deleted before the user can look at it. cause may be nil.
func (p *probe) failWithStatus(ctx context.Context, what string, cause error) outcome {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second) // the step may have used all its time
	defer cancel()
	vm, err := p.client.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: p.name})
	if err != nil {
		return fail("%s", what).causedBy(cause)
	}

	status := vm.Status
	p.vm.Status = status // a failed move may have changed the host
	phase := output.CamelCase(status.GetPhase().String(), "VM_PHASE_")
	found := fail("%s; its state is %s", what, publicCode(phase, status.GetReason())).causedBy(cause)
	found.hints = []string{status.GetMessage(), status.GetLastFailure().GetMessage()}
	return found
}

// maxOutput limits what is kept of each output of a guest, in characters.
const maxOutput = 1024

// exitError is the failure of a script in a guest.
type exitError struct {
	code   int32
	stderr string
}

func (e *exitError) Error() string { return e.stderr }

// exec runs a shell script in the guest until its first failure, and returns the beginning of its output.
func (p *probe) exec(ctx context.Context, script string) (string, error) {
	result, err := p.client.RunProgram(ctx, &blixardv1.ExecVMStart{Name: p.name, Uid: p.vm.Uid, Argv: []string{"sh", "-ec", script}})
	if err != nil {
		return "", err
	}
	if result.Code != 0 {
		return "", &exitError{code: result.Code, stderr: strings.TrimSpace(output.Shorten(result.Stderr, maxOutput))}
	}
	return output.Shorten(result.Stdout, maxOutput), nil
}
