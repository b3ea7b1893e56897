package microvm

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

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
func (d *Driver) attachAgent(dir driver.Dir, runner string) ([]string, error) {
	if err := hostfs.RemoveStale(dir.WorkDir(), nix.AgentImage); err != nil {
		return nil, fmt.Errorf("remove the previous disk with the agent: %w", err)
	}
	if !nix.StartsAgent(runner) {
		return nil, nil
	}

	program, err := os.Open(d.Agent)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the agent: %w", err)
	}
	defer program.Close()

	err = writeReadOnlyFile(dir, nix.AgentImage, func(disk *os.File) error { return copyToDisk(disk, program) })
	if err != nil {
		return nil, fmt.Errorf("write the disk with the agent: %w", err)
	}

	if !nix.TakesArgs(runner) {
		return nil, linkSocket(dir, runnerVsock, driver.VsockSocket)
	}
	if err := linkSocket(dir, driver.AgentSocket, driver.AgentSocket); err != nil {
		return nil, err
	}
	return agentArgs(nix.UsesPCI(runner)), nil
}

// copyToDisk fills a disk image with content, and pads it to whole blocks.
func copyToDisk(disk *os.File, content io.Reader) error {
	size, err := io.Copy(disk, content)
	if err != nil {
		return err
	}

	const blockBytes = 4096
	blocks := (size + blockBytes - 1) / blockBytes
	return disk.Truncate(blocks * blockBytes)
}

// agentArgs returns QEMU's arguments for the agent's disk and port.
func agentArgs(pci bool) []string {
	return []string{
		"-drive", "id=blixard-agent,format=raw,if=none,read-only=on,file=" + nix.AgentImage,
		"-device", qemu.VirtioDevice(pci, "blk") + ",drive=blixard-agent,serial=blixard-agent",
		"-device", qemu.VirtioDevice(pci, "serial") + ",id=blixard-serial",
		"-chardev", "socket,id=blixard-agent,server=on,wait=off,path=" + driver.AgentSocket,
		"-device", "virtserialport,bus=blixard-serial.0,chardev=blixard-agent,name=" + agent.Port.Name,
	}
}
