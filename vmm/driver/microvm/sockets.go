package microvm

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/cloudhv"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// All sockets have relative names in the working directory, so the hypervisor's user needs access to no other
// directory. The daemon reaches them through symlinks:
//
//	RUN/w -> the VM's directory "vm"     RUN/api, RUN/qmp, RUN/in, RUN/disks -> w/...

// qmpArgs give the monitor a socket of its own, because a QMP socket serves only one client. That leaves microvm.socket
// to the runner's other programs.
const qmpArgs = "-qmp unix:" + driver.QMPSocket + ",server=on,wait=off"

// localSocket matches the path of a socket that is directly in the working directory.
var localSocket = regexp.MustCompile(`^(\./)?[\w.@+-]+$`)

// useOwnSocket gives the monitor the socket of microvm.socket, under a name in the run directory, and returns the script.
// Blixard's modules move that socket into the working directory, but can't change a package that is a runner.
func useOwnSocket(script string, dir driver.Dir, name string) (string, error) {
	start, end := nix.FindAPISocket(script)
	socket := script[start:end]
	if !localSocket.MatchString(socket) {
		socket = name
		script = script[:start] + name + script[end:]
	}

	if err := hostfs.RemoveStale(dir.WorkDir(), filepath.Base(socket)); err != nil {
		return "", fmt.Errorf("remove the previous socket of the hypervisor: %w", err)
	}
	return script, linkSocket(dir, socket, name)
}

func hasSocket(script string) bool {
	start, end := nix.FindAPISocket(script)
	return start < end
}

// connectQEMU links the QMP socket of a script, if it has one or accepts qmpArgs.
func connectQEMU(script string, dir driver.Dir, runner string) (string, error) {
	switch {
	case nix.TakesArgs(runner):
		return script, linkSocket(dir, driver.QMPSocket, driver.QMPSocket)
	case hasSocket(script):
		return useOwnSocket(script, dir, driver.QMPSocket)
	}
	return script, nil
}

// connectAPI links the HTTP socket of a script, and adds one with the hypervisor's option if there is none.
func connectAPI(script string, dir driver.Dir, option string) (string, error) {
	if !hasSocket(script) {
		script += " " + option + " " + driver.APISocket
	}
	return useOwnSocket(script, dir, driver.APISocket)
}

// eventsPipe is the FIFO of cloud-hypervisor's event monitor, in the working directory.
const (
	eventsPipe = ".events.pipe"
	eventsArgs = " --event-monitor path=" + eventsPipe
)

// logPipe is the FIFO of the hypervisor's own log, in the working directory.
const logPipe = ".log.pipe"

// The arguments that send a hypervisor's log to logPipe. Without the level, Firecracker logs each request of the monitor.
const (
	cloudLogArgs       = " --log-file " + logPipe
	firecrackerLogArgs = " --log-path " + logPipe + " --level Warning"
)

// ownLogOption matches the options with which a flake has chosen the log of its hypervisor.
var ownLogOption = regexp.MustCompile(`--(log-file|log-path|level)\b`)

// separateLog adds args to a script, so that the hypervisor's messages don't appear in the middle of the guest's console.
func separateLog(script string, command *driver.Command, dir driver.Dir, args string) (string, error) {
	if err := hostfs.RemoveStale(dir.Run, httpvm.LogFile); err != nil {
		return "", fmt.Errorf("remove the log of the previous instance: %w", err)
	}
	if ownLogOption.MatchString(script) {
		return script, nil
	}

	log := dir.HypervisorLog(httpvm.LogFile)
	log.Pipe = filepath.Join(dir.WorkDir(), logPipe)
	command.Logs = append(command.Logs, log)
	return script + args, nil
}

// withoutPanicDevice matches the store path of a cloud-hypervisor before version 34, which rejects --pvpanic. The panic of its
// guest is a reset with the kernel's message on the console.
var withoutPanicDevice = regexp.MustCompile(`-cloud-hypervisor[a-z-]*-([12]?\d|3[0-3])\.[\d.]+/`)

// connectCloudHypervisor links the socket of a script, and adds the event monitor. Without that, a guest could panic and
// boot again within one process, and the host would never notice.
func connectCloudHypervisor(script string, command *driver.Command, dir driver.Dir) (string, error) {
	if strings.Contains(script, "--event-monitor") {
		return "", errors.New("the runner passes --event-monitor to cloud-hypervisor, which has only one, and the host needs it " +
			"to notice a panic: remove it from microvm.cloud-hypervisor.extraArgs")
	}

	events := cloudhv.EventLog(dir, filepath.Join(dir.WorkDir(), eventsPipe))
	if err := hostfs.RemoveStale(dir.Run, filepath.Base(events.File)); err != nil {
		return "", fmt.Errorf("remove the events of the previous instance: %w", err)
	}
	command.Logs = append(command.Logs, events)
	command.Env = append(command.Env, cloudhv.KeepHeapEnv)

	script, err := separateLog(script+eventsArgs, command, dir, cloudLogArgs)
	if err != nil {
		return "", err
	}
	if !strings.Contains(script, "--pvpanic") && !withoutPanicDevice.MatchString(script) {
		script += " --pvpanic"
	}
	return connectAPI(script, dir, "--api-socket")
}
