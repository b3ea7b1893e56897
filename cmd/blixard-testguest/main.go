//go:build linux && amd64

// Command blixard-testguest is the whole user space of the guest that the demo and the tests boot. The
// parameters come from the kernel's command line (package vmm/guest/testparams). The guest serves the
// agent's port, as blixard-guest does.
//
// The guest prints a line with a counter at each tick, and powers off when the power button is
// pressed. With a network, it runs an echo server on TCP and UDP port 7. The program can also dial the echo
// server of another guest, and prints a line for each reply. The file records.go has a service for the demo.
//
// Hosts and tests parse these console lines, so they are an interface:
//
//	blixard-guest: up name=NAME uid=UID attempt=N
//	blixard-guest: tick N name=NAME
//	blixard-guest: power button, shutting down
//	blixard-guest: power button, ignored
//	blixard-guest: net DEVICE ADDRESS/BITS
//	blixard-guest: reached HOST:PORT
//	blixard-guest: held HOST:PORT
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
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

func main() {
	if os.Getpid() != 1 {
		os.Exit(runApplet(filepath.Base(os.Args[0]), os.Args[1:]))
	}
	out, cmdline := pid1.Mount()
	params, err := testparams.Parse(cmdline)
	if params.Behave.Kind == testparams.Hang {
		sleepForever()
	}
	if err != nil {
		out.Printf("error: %v", err)
	}
	run(out, params, pid1.Start(out, params.Name))
}

// servePort serves the agent's port. As a stand-in for NixOS, the guest does what
// nixflake/modules/core/agent.nix does, and starts the agent on the host's disk.
func servePort(out *pid1.Console, p boot.Params, interfaces *pid1.Interfaces) {
	if dev, _, err := findDisk(p, pid1.ServiceName); err == nil {
		program, err := os.ReadFile(dev)
		service := &exec.Cmd{Path: "/run/" + pid1.ServiceName, Env: []string{"PATH=/bin"}, Stderr: out.File}
		out.Printf("error: %v", cmp.Or(err, os.WriteFile(service.Path, program, 0o755), service.Run()))
		return
	}
	pid1.ServeAgent(out, p, &agent.Server{Secrets: agent.WriteSecrets, Restored: func(r agent.Restored) (time.Duration, error) {
		step, err := pid1.RefreshAfterRestore(r)
		configureNet(out, interfaces, r.Nets)
		out.Printf("restored name=%s uid=%s attempt=%d clock=%+.3fs", r.Name, r.UID, r.Attempt, step.Seconds())
		return step, err
	}})
}

// run behaves as the package comment describes, and never returns.
func run(out *pid1.Console, p testparams.Params, pressed <-chan pid1.Press) {
	linkApplets(out)
	interfaces := new(pid1.Interfaces)
	go servePort(out, p.Params, interfaces)
	leaveNotes(out, p)
	reportHostKey(out, p.Params)
	mountShares(out, p)
	out.Printf("up name=%s uid=%s attempt=%d", p.Name, p.UID, p.Attempt)
	if nets := p.Nets.List(); len(nets) > 0 {
		go serveNet(out, interfaces, nets, p)
	}

	end := func(how func()) {
		out.Drain()
		how()
	}
	if p.Work > 0 {
		go dirtyMemory(out, int(p.Work))
	}
	var crash <-chan time.Time
	switch p.Behave.Kind {
	case testparams.Exit:
		end(func() { exitMachine(p.Behave.Code) })
	case testparams.Panic:
		end(pid1.PanicKernel)
	case testparams.Reboot:
		end(pid1.Reset)
	case testparams.CrashAfter:
		crash = time.After(p.Behave.After)
	}

	note, n := openCounter(out, p)
	tick := time.NewTicker(p.Tick)
	for {
		select {
		case <-tick.C:
			if err := note(n); err != nil {
				out.Printf("error: disk %s: %v", p.Count, err)
				continue // print only stored numbers
			}
			name, _ := os.Hostname()
			out.Printf("tick %d name=%s", n, name)
			n++
		case how := <-pressed:
			if p.Behave.Kind == testparams.Deaf {
				out.Printf("%s, ignored", how)
				continue
			}
			out.Printf("%s, shutting down", how)
			end(how.ShutDown)
		case <-crash:
			end(pid1.PanicKernel)
		}
	}
}

// dirtyMemory rewrites and verifies memory pages in an endless loop. A wrong value means that a
// migration or a snapshot has lost a write.
func dirtyMemory(out *pid1.Console, pages int) {
	const words = 4096 / 8
	all := make([]uint64, pages*words)
	for round := uint64(1); ; round++ {
		for at := 0; at < len(all); at += words {
			if all[at] != round-1 {
				out.Printf("error: memory was lost: page %d holds %d, and not %d", at/words, all[at], round-1)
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
