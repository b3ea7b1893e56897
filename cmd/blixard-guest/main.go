//go:build linux && amd64

// Command blixard-guest is the static program that Blixard runs in guests. It has three roles, and
// serves the agent's port (package vmm/guest/agent) in each:
//
//   - In a VM with a container image, it is process 1, mounts the image and runs its program.
//   - Under the name blixard-agent, it is a service of another system, such as NixOS.
//   - Otherwise, it is the whole user space of the guest for the demo and the tests.
//
// As process 1, it loads the kernel modules that it was packed with (package vmm/guest), and reads
// the kernel's command line (package vmm/guest/boot).
//
// # The guest for tests
//
// The guest prints a line with a counter at each tick, and powers off when the power button is pressed.
// With interfaces to configure, it echoes on TCP port 7, and greets whom it is
// told to, a line each time that the greeting comes back.
//
// The console is an interface too: hosts, tests and people read these lines.
//
//	blixard-guest: up name=NAME uid=UID attempt=N
//	blixard-guest: tick N name=NAME
//	blixard-guest: power button, shutting down
//	blixard-guest: power button, ignored
//	blixard-guest: net DEVICE ADDRESS/BITS
//	blixard-guest: reached HOST:PORT
//	blixard-guest: disk SERIAL of BYTES holds "NOTE"
//	blixard-guest: disk SERIAL is read-only
//	blixard-guest: disk SERIAL has a note now
//	blixard-guest: share TAG holds "NOTE"
//	blixard-guest: share TAG is read-only
//	blixard-guest: share TAG has a note now
//	blixard-guest: disk SERIAL has counted to N
//	blixard-guest: restored name=NAME uid=UID attempt=N clock=+SECONDSs
//	blixard-guest: error: WHAT
//
// "up" is printed when the power button is watched: from then on a request to
// shut down is not lost.
//
// As PID 1 it must never return: the kernel panics when it does, and that is
// also how it is told to crash. Started as any other process it is one of a
// few tiny programs (see applets.go), so that an exec has something to run.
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
		os.Exit(applet(name, os.Args[1:]))
	case name == launcherName:
		runLauncher()
		os.Exit(agent.ExitFailed)
	}
	mountErr := mountAll()
	markTime("agent started")
	out := openConsole()
	if mountErr != nil {
		out.say("error: %v", mountErr)
	}
	cmdline, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		out.say("error: %v", err)
	}
	params, err := boot.Parse(string(cmdline))
	if params.Behave.Kind == boot.Hang {
		forever()
	}
	if err != nil {
		out.say("error: %v", err)
	}
	for _, err := range loadModules("/modules") {
		out.say("error: %v", err)
	}
	markTime("modules loaded")
	pressed := watchPowerButton()
	if err := setHostname(params.Name); err != nil {
		out.say("error: %v", err)
	}
	switch config, err := container.Read("/"); {
	case err == nil:
		runProgram(out, params, config, pressed)
	case errors.Is(err, os.ErrNotExist):
		runTestGuest(out, params, pressed)
	default:
		out.say("error: %v", err)
	}
}

const serviceName = "blixard-agent"

// runService serves the agent's port in a system with an init of its own.
func runService() {
	serveAgent(&console{os.Stderr}, &agent.Server{
		Defaults: agent.Command{Env: []string{"PATH=" + os.Getenv("PATH")}},
		Restored: func(r agent.Restored) (time.Duration, error) {
			r.Name = "" // the system's configuration sets the host name
			return refresh(r)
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
			out.say("error: %v", cmp.Or(err, os.WriteFile(service.Path, program, 0o755), service.Run()))
			return
		}
	}
	serveAgent(out, &agent.Server{Restored: func(r agent.Restored) (time.Duration, error) {
		step, err := refresh(r)
		out.say("restored name=%s uid=%s attempt=%d clock=%+.3fs", r.Name, r.UID, r.Attempt, step.Seconds())
		return step, err
	}})
}

// runTestGuest never returns.
func runTestGuest(out *console, p boot.Params, pressed <-chan press) {
	linkApplets(out)
	go serveTestGuest(out)
	leaveNotes(out, p)
	reportHostKey(out)
	mountShares(out, p)
	out.say("up name=%s uid=%s attempt=%d", p.Name, p.UID, p.Attempt)
	if nets := p.Nets.List(); len(nets) > 0 {
		go serveNet(out, nets, p)
	}

	end := func(how func()) {
		out.drain()
		how()
	}
	if p.Work > 0 {
		go work(out, int(p.Work))
	}
	var crash <-chan time.Time
	switch p.Behave.Kind {
	case boot.Exit:
		end(func() { exit(p.Behave.Code) })
	case boot.Panic:
		end(panicKernel)
	case boot.Reboot:
		end(restart)
	case boot.CrashAfter:
		crash = time.After(p.Behave.After)
	}

	note, n := countOn(out, p.Count)
	tick := time.NewTicker(p.Tick)
	for {
		select {
		case <-tick.C:
			if err := note(n); err != nil {
				out.say("error: disk %s: %v", p.Count, err)
				continue // what was not written down is not said
			}
			name, _ := os.Hostname()
			out.say("tick %d name=%s", n, name)
			n++
		case how := <-pressed:
			if p.Behave.Kind == boot.Deaf {
				out.say("%s, ignored", how)
				continue
			}
			out.say("%s, shutting down", how)
			end(how.end)
		case <-crash:
			end(panicKernel)
		}
	}
}

// work writes memory and checks it, page by page, and never ends. What was written
// and is not there says that whoever runs this machine has lost a write.
func work(out *console, pages int) {
	const words = 4096 / 8
	all := make([]uint64, pages*words)
	for round := uint64(1); ; round++ {
		for at := 0; at < len(all); at += words {
			if all[at] != round-1 {
				out.say("error: memory was lost: page %d holds %d, and not %d", at/words, all[at], round-1)
			}
			all[at] = round
		}
		if round%1024 == 0 {
			time.Sleep(time.Millisecond) // others want to run, too
		}
	}
}

func forever() {
	for {
		time.Sleep(time.Hour)
	}
}

// console writes whole lines, each with one call, so that no two are mixed.
type console struct{ f *os.File }

// drain waits until what was said has left the serial port: a machine that
// ends takes what is still in its buffers with it.
func (c *console) drain() {
	const waitOnly = 1 // send no break
	_ = unix.IoctlSetInt(int(c.f.Fd()), unix.TCSBRK, waitOnly)
}

func (c *console) say(format string, args ...any) {
	fmt.Fprintf(c.f, "blixard-guest: "+format+"\n", args...)
}
