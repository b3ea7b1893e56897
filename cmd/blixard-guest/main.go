//go:build linux && amd64

// Command blixard-guest is the static program that Blixard runs in guests. The program has three
// roles, and serves the agent's port (package vmm/guest/agent) in each:
//   - In a VM with a container image, it is process 1, mounts the image and runs its program.
//   - Under the name blixard-agent, it is a service of another system, such as NixOS.
//   - Otherwise, it is the whole user space of the guest for the demo and the tests.
//
// As process 1, it loads the kernel modules that it was packed with (package vmm/guest). The
// parameters come from the kernel's command line (package vmm/guest/boot).
//
// # The guest for tests
//
// The guest prints a line with a counter at each tick, and powers off when the power button is
// pressed. With a network, it runs an echo server on TCP port 7. The program can also dial the echo
// server of another guest, and prints a line for each reply.
//
// Hosts and tests parse these console lines, so they are an interface:
//
//	blixard-guest: up name=NAME uid=UID attempt=N
//	blixard-guest: tick N name=NAME
//	blixard-guest: power button, shutting down
//	blixard-guest: power button, ignored
//	blixard-guest: net DEVICE ADDRESS/BITS
//	blixard-guest: reached HOST:PORT
//	blixard-guest: disk SERIAL of BYTES holds "NOTE"
//	blixard-guest: disk SERIAL has the marks MARK...
//	blixard-guest: disk SERIAL is read-only
//	blixard-guest: disk SERIAL has a note now
//	blixard-guest: share TAG holds "NOTE"
//	blixard-guest: share TAG is read-only
//	blixard-guest: share TAG has a note now
//	blixard-guest: disk SERIAL has counted to N
//	blixard-guest: restored name=NAME uid=UID attempt=N clock=+SECONDSs
//	blixard-guest: error: WHAT
//
// "up" is printed once the power button is watched, so a later request to shut down is not lost.
//
// The kernel panics when process 1 exits, which the guest uses to simulate a crash. As any other
// process, the program is one of a few applets (see applets.go), so that an exec has something to
// run.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
)

func main() {
	switch name := filepath.Base(os.Args[0]); {
	case name == serviceName:
		runService()
		os.Exit(1)
	case os.Getpid() != 1:
		os.Exit(runApplet(name, os.Args[1:]))
	case name == launcherName:
		runLauncher()
		os.Exit(agent.ExitFailed)
	}
	mountErr := mountAll()
	markTime("agent started")
	out := openConsole()
	if mountErr != nil {
		out.printLine("error: %v", mountErr)
	}
	cmdline, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		out.printLine("error: %v", err)
	}
	params, err := boot.Parse(string(cmdline))
	if params.Behave.Kind == boot.Hang {
		sleepForever()
	}
	if err != nil {
		out.printLine("error: %v", err)
	}
	for _, err := range loadModules("/modules") {
		out.printLine("error: %v", err)
	}
	markTime("modules loaded")
	pressed := watchPowerButton()
	if err := setHostname(params.Name); err != nil {
		out.printLine("error: %v", err)
	}
	switch config, err := container.Read("/"); {
	case err == nil:
		runProgram(out, params, config, pressed)
	case errors.Is(err, os.ErrNotExist):
		runTestGuest(out, params, pressed)
	default:
		out.printLine("error: %v", err)
	}
}

const serviceName = "blixard-agent"

// runService serves the agent's port in a system with an init of its own.
func runService() {
	serveAgent(&console{os.Stderr}, &agent.Server{
		Defaults: agent.Command{Env: []string{"PATH=" + os.Getenv("PATH")}},
		Restored: func(r agent.Restored) (time.Duration, error) {
			r.Name = "" // the system's configuration sets the host name
			return refreshAfterRestore(r)
		},
	})
}

// serveTestGuest serves the agent's port. As a stand-in for NixOS, the guest does what
// nixflake/modules/core/agent.nix does, and starts the agent on the host's disk.
func serveTestGuest(out *console) {
	serials, _ := filepath.Glob("/sys/block/vd*/serial")
	for _, file := range serials {
		if serial, _ := os.ReadFile(file); string(serial) == serviceName {
			program, err := os.ReadFile("/dev/" + filepath.Base(filepath.Dir(file)))
			service := &exec.Cmd{Path: "/run/" + serviceName, Env: []string{"PATH=/bin"}, Stderr: out.f}
			out.printLine("error: %v", cmp.Or(err, os.WriteFile(service.Path, program, 0o755), service.Run()))
			return
		}
	}
	serveAgent(out, &agent.Server{Restored: func(r agent.Restored) (time.Duration, error) {
		step, err := refreshAfterRestore(r)
		out.printLine("restored name=%s uid=%s attempt=%d clock=%+.3fs", r.Name, r.UID, r.Attempt, step.Seconds())
		return step, err
	}})
}

// runTestGuest runs the guest for tests, as the package comment describes, and never returns.
func runTestGuest(out *console, p boot.Params, pressed <-chan press) {
	linkApplets(out)
	go serveTestGuest(out)
	leaveNotes(out, p)
	reportHostKey(out)
	mountShares(out, p)
	out.printLine("up name=%s uid=%s attempt=%d", p.Name, p.UID, p.Attempt)
	if nets := p.Nets.List(); len(nets) > 0 {
		go serveNet(out, nets, p)
	}

	end := func(how func()) {
		out.drainOutput()
		how()
	}
	if p.Work > 0 {
		go dirtyMemory(out, int(p.Work))
	}
	var crash <-chan time.Time
	switch p.Behave.Kind {
	case boot.Exit:
		end(func() { exitMachine(p.Behave.Code) })
	case boot.Panic:
		end(panicKernel)
	case boot.Reboot:
		end(resetMachine)
	case boot.CrashAfter:
		crash = time.After(p.Behave.After)
	}

	note, n := openCounter(out, p.Count)
	tick := time.NewTicker(p.Tick)
	for {
		select {
		case <-tick.C:
			if err := note(n); err != nil {
				out.printLine("error: disk %s: %v", p.Count, err)
				continue // print only stored numbers
			}
			name, _ := os.Hostname()
			out.printLine("tick %d name=%s", n, name)
			n++
		case how := <-pressed:
			if p.Behave.Kind == boot.Deaf {
				out.printLine("%s, ignored", how)
				continue
			}
			out.printLine("%s, shutting down", how)
			end(how.shutDown)
		case <-crash:
			end(panicKernel)
		}
	}
}

// dirtyMemory rewrites and verifies memory pages in an endless loop. A wrong value means that a
// migration or a snapshot has lost a write.
func dirtyMemory(out *console, pages int) {
	const words = 4096 / 8
	all := make([]uint64, pages*words)
	for round := uint64(1); ; round++ {
		for at := 0; at < len(all); at += words {
			if all[at] != round-1 {
				out.printLine("error: memory was lost: page %d holds %d, and not %d", at/words, all[at], round-1)
			}
			all[at] = round
		}
		if round%1024 == 0 {
			time.Sleep(time.Millisecond) // let other goroutines run
		}
	}
}

func sleepForever() {
	for {
		time.Sleep(time.Hour)
	}
}

// console writes each line with one call, so that lines never interleave.
type console struct{ f *os.File }

// drainOutput waits until all output has left the serial port. Buffered output would be lost when
// the machine ends.
func (c *console) drainOutput() {
	const waitOnly = 1 // send no break
	_ = unix.IoctlSetInt(int(c.f.Fd()), unix.TCSBRK, waitOnly)
}

func (c *console) printLine(format string, args ...any) {
	fmt.Fprintf(c.f, "blixard-guest: "+format+"\n", args...)
}
