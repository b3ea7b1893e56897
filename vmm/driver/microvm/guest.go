package microvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The agent and forwarded ports are added when a runner starts, so changing them needs no build.
// The runner splits nix.ArgsEnv at spaces, which none of these arguments contains.

// inputPipe is the FIFO in a VM's run directory that is the standard input of its runner.
const inputPipe = "input"

// attachAgent copies the agent into a VM's directory, and returns the arguments for QEMU. There are
// no arguments if the guest or this host does not have the agent.
func (d *Driver) attachAgent(p driver.Dir, runner string) ([]string, error) {
	if err := errors.Join(hostfs.RemoveStale(p.Run, driver.AgentSocket), hostfs.RemoveStale(p.WorkDir(), driver.AgentSocket, nix.AgentImage)); err != nil ||
		!nix.StartsAgent(runner) {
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
	pci := nix.UsesPCI(runner)
	return []string{
			"-drive", "id=blixard-agent,format=raw,if=none,read-only=on,file=" + nix.AgentImage,
			"-device", qemu.VirtioDevice(pci, "blk") + ",drive=blixard-agent,serial=blixard-agent",
			"-device", qemu.VirtioDevice(pci, "serial") + ",id=blixard-serial",
			"-chardev", "socket,id=blixard-agent,server=on,wait=off,path=" + driver.AgentSocket,
			"-device", "virtserialport,bus=blixard-serial.0,chardev=blixard-agent,name=" + agent.Port,
		}, errors.Join(err, disk.Truncate((size+4095)&^4095), disk.Chmod(0o444), disk.Close(),
			os.Symlink(filepath.Join(driver.WorkLink, driver.AgentSocket), filepath.Join(p.Run, driver.AgentSocket)))
}

// forwardPorts returns the arguments for the ports of a spec. The ports are added to the runner's user
// network, or to a new interface if it has none.
func forwardPorts(a *logv1.Assignment, runner string) (args []string, err error) {
	nics, err := network.NICsOf(a)
	if err != nil || len(nics) == 0 {
		return nil, err
	}
	if !nix.TakesArgs(runner) {
		return nil, errors.New("ports can't be added to this runner: use microvm.forwardPorts, or QEMU without a microvm.extraArgsScript")
	}
	if id := nix.UserNetdev(runner); id != "" {
		for _, p := range nics[0].Ports {
			args = append(args, "-set", "netdev."+id+"."+qemu.HostForward(p))
		}
		return args, nil
	}
	return qemu.InterfaceArgs(nix.UsesPCI(runner), "blixard", nics[0]), nil
}

// WriteInput types on the console of a runner.
func WriteInput(ctx context.Context, run string, data []byte) error {
	pipe, err := os.OpenFile(filepath.Join(run, inputPipe), os.O_WRONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("the console does not accept input: %w", err)
	}
	defer pipe.Close()
	defer context.AfterFunc(ctx, func() { pipe.Close() })()
	_ = pipe.SetWriteDeadline(time.Now().Add(driver.RequestTimeout)) // a FIFO supports deadlines
	_, err = pipe.Write(data)
	return err
}
