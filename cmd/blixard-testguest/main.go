//go:build linux && amd64

// Command blixard-testguest is the whole user space of the guest that the tests boot. The
// parameters come from the kernel's command line (package vmm/guest/testparams). The guest serves the
// agent's port, as blixard-guest does.
//
// The guest prints a line with a counter at each tick, and powers off when the power button is
// pressed. With a network, it runs an echo server on TCP and UDP port 7. The program can also dial the echo
// server of another guest, and prints a line for each reply. The files records.go and diary.go have more services.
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
//	blixard-guest: host key has the hash SHA256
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
	pressed := pid1.Start(out, params.Name)
	run(out, params, pressed)
}

// servePort serves the agent's port. As a stand-in for NixOS, the guest does what
// nixflake/modules/core/agent.nix does, and starts the agent on the host's disk.
func servePort(out *pid1.Console, params boot.Params, interfaces *pid1.Interfaces) {
	if device, _, err := findDisk(params, pid1.ServiceName); err == nil {
		out.Printf("error: %v", runAgentFrom(device, out))
		return
	}

	refresh := func(restored agent.Restored) (time.Duration, error) {
		clockStep, err := pid1.RefreshAfterRestore(restored)
		configureNet(out, interfaces, restored.Nets)
		out.Printf("restored name=%s uid=%s attempt=%d clock=%+.3fs", restored.Name, restored.UID, restored.Attempt, clockStep.Seconds())
		return clockStep, err
	}
	pid1.ServeAgent(out, params, &agent.Server{Secrets: agent.WriteSecrets, Restored: refresh})
}

// runAgentFrom runs the program that is the content of a disk. The agent exits only after a failure.
func runAgentFrom(device string, out *pid1.Console) error {
	program, err := os.ReadFile(device)
	if err != nil {
		return err
	}

	service := &exec.Cmd{Path: "/run/" + pid1.ServiceName, Env: []string{"PATH=/bin"}, Stderr: out.File}
	if err := os.WriteFile(service.Path, program, 0o755); err != nil {
		return err
	}
	return service.Run()
}

// run behaves as the package comment describes, and never returns.
func run(out *pid1.Console, params testparams.Params, pressed <-chan pid1.Press) {
	linkApplets(out)
	interfaces := new(pid1.Interfaces)
	go servePort(out, params.Params, interfaces)

	leaveNotes(out, params)
	reportHostKey(out, params.Params)
	mountShares(out, params)
	mountFileSystems(out, params)
	out.Printf("up name=%s uid=%s attempt=%d", params.Name, params.UID, params.Attempt)

	if nets := params.Nets.List(); len(nets) > 0 {
		go serveNet(out, interfaces, nets, params)
	}
	if params.Work > 0 {
		go dirtyMemory(out, int(params.Work))
	}

	var crash <-chan time.Time
	switch params.Behave.Kind {
	case testparams.Exit:
		endGuest(out, func() { exitMachine(params.Behave.Code) })
	case testparams.Panic:
		endGuest(out, pid1.PanicKernel)
	case testparams.Reboot:
		endGuest(out, pid1.Reset)
	case testparams.CrashAfter:
		crash = time.After(params.Behave.After)
	}

	tickUntilEnd(out, params, pressed, crash)
}

// tickUntilEnd prints the counter at each tick, until the power button or crash ends the guest.
func tickUntilEnd(out *pid1.Console, params testparams.Params, pressed <-chan pid1.Press, crash <-chan time.Time) {
	store, count := openCounter(out, params)
	ticker := time.NewTicker(params.Tick)
	for {
		select {
		case <-ticker.C:
			if err := store(count); err != nil {
				out.Printf("error: disk %s: %v", params.Count, err)
				continue // print only stored numbers
			}
			name, _ := os.Hostname()
			out.Printf("tick %d name=%s", count, name)
			count++

		case press := <-pressed:
			if params.Behave.Kind == testparams.Deaf {
				out.Printf("%s, ignored", press)
				continue
			}
			out.Printf("%s, shutting down", press)
			endGuest(out, press.ShutDown)

		case <-crash:
			endGuest(out, pid1.PanicKernel)
		}
	}
}

// endGuest calls end when the console has sent all lines.
func endGuest(out *pid1.Console, end func()) {
	out.Drain()
	end()
}

// dirtyMemory rewrites and verifies memory pages in an endless loop. A wrong value means that a
// migration or a snapshot has lost a write.
func dirtyMemory(out *pid1.Console, pages int) {
	const wordsPerPage = pageBytes / 8
	memory := make([]uint64, pages*wordsPerPage)

	for round := uint64(1); ; round++ {
		for page := range pages {
			word := &memory[page*wordsPerPage]
			if *word != round-1 {
				out.Printf("error: memory was lost: page %d holds %d, and not %d", page, *word, round-1)
			}
			*word = round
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
