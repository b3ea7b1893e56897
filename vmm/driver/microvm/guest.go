package microvm

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The agent is added when a runner starts, so an upgrade of it needs no build.
// The runner splits nix.ArgsEnv at spaces, which none of these arguments contains.

// runnerVsock is microvm.nix's name for the vsock socket of cloud-hypervisor and Firecracker.
const runnerVsock = "notify.vsock"

// HasAgent reports whether the VM in a run directory was started with the agent.
func HasAgent(run string) bool {
	return hasLink(run, driver.AgentSocket) || hasLink(run, driver.VsockSocket)
}

// attachAgent copies the agent into a VM's directory, if the guest and this host have one. The result
// is the arguments for QEMU. The runners of other hypervisors attach the disk and vsock themselves.
func (d *Driver) attachAgent(p driver.Dir, runner string) ([]string, error) {
	if err := hostfs.RemoveStale(p.WorkDir(), nix.AgentImage); err != nil || !nix.StartsAgent(runner) {
		return nil, err
	}
	program, err := os.Open(d.Agent)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer program.Close()
	// O_EXCL follows no link that the hypervisor has left.
	disk, err := os.OpenFile(filepath.Join(p.WorkDir(), nix.AgentImage), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return nil, err
	}
	size, err := io.Copy(disk, program)
	if err := errors.Join(err, disk.Truncate((size+4095)&^4095), disk.Chmod(0o444), disk.Close()); err != nil {
		return nil, err
	}
	if !nix.TakesArgs(runner) {
		return nil, linkSocket(p, runnerVsock, driver.VsockSocket)
	}
	pci := nix.UsesPCI(runner)
	return []string{
		"-drive", "id=blixard-agent,format=raw,if=none,read-only=on,file=" + nix.AgentImage,
		"-device", qemu.VirtioDevice(pci, "blk") + ",drive=blixard-agent,serial=blixard-agent",
		"-device", qemu.VirtioDevice(pci, "serial") + ",id=blixard-serial",
		"-chardev", "socket,id=blixard-agent,server=on,wait=off,path=" + driver.AgentSocket,
		"-device", "virtserialport,bus=blixard-serial.0,chardev=blixard-agent,name=" + agent.Port.Name,
	}, linkSocket(p, driver.AgentSocket, driver.AgentSocket)
}
