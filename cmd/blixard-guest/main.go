//go:build linux && amd64

// Command blixard-guest is the static program that Blixard runs in guests. The program has two roles,
// and serves the agent's port (package vmm/guest/agent) in both:
//   - In a VM with a container image, it is process 1, mounts the image and runs its program. In a pod,
//     it does so for each container.
//   - Under the name blixard-agent, it is a service of another system, such as NixOS (service.go).
//
// As process 1 without an image, it prints "blixard-guest: up" and powers off. A host boots it in this
// way to test a kernel. In a template, it waits for its configuration instead (template.go).
//
// The program also runs as the kernel's modprobe, as blixard-init in a container with the option Init (init.go), and in
// the VMs of 'blixard volume import', 'export' and 'check' (volume.go).
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/modprobe"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/reclaim"
)

// exitWrongPlace is the exit code if the program is run outside of its roles.
const exitWrongPlace = 127

// The main thread is reserved, because /proc/self describes it, and package container changes the namespaces of threads.
func init() { runtime.LockOSThread() }

func main() {
	name := filepath.Base(os.Args[0])
	switch {
	case name == pid1.ServiceName && len(os.Args) == 2 && os.Args[1] == "restore-secrets":
		if err := restoreServiceSecrets(); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
			os.Exit(1)
		}
	case name == pid1.ServiceName:
		runService()
		os.Exit(1)
	case name == modprobe.Name && len(os.Args) > 1:
		module := os.Args[len(os.Args)-1] // the kernel calls "modprobe -q -- NAME"
		if err := modprobe.Load(container.ModulesDir, module); err != nil {
			os.Exit(1)
		}
	case name == container.InitName:
		runInit()
	case os.Args[0] == abi.AgentPath && len(os.Args) == 2:
		os.Exit(runVolumeAction(os.Args[1]))
	case os.Getpid() == 1:
		go func() {
			runFirstProcess()
			pid1.PanicKernel()
		}()
		select {} // see init
	default:
		fmt.Fprintf(os.Stderr, "%s is the init of a Blixard guest: it runs as PID 1 inside a microVM, and does nothing elsewhere\n", name)
		os.Exit(exitWrongPlace)
	}
}

// runFirstProcess is process 1 of a guest. It returns only if the configuration of the image can't be read.
func runFirstProcess() {
	out, cmdline := pid1.Mount()
	params, err := boot.Parse(cmdline)
	if err != nil {
		out.Printf("error: %v", err)
	}
	pressed := pid1.Start(out, params.Name)
	go reclaim.Run()

	config, err := container.Read("/")
	switch {
	case err == nil: // a VM that boots with its configuration
		g := prepareGuest(out, params, config.Token)
		go pid1.ServeAgent(out, params, g.server)
		g.run(params, config, pressed)

	case params.Template: // each VM that is restored from the template gets its configuration from the host
		g := prepareGuest(out, params, "")
		identity := g.awaitIdentity(out)
		g.run(params, identity.Config, pressed)

	case errors.Is(err, os.ErrNotExist): // the test of a kernel
		out.Printf("up")
		out.Drain()
		pid1.PowerOff()

	default:
		out.Printf("error: %v", err)
	}
}
