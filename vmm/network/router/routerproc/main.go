// Package routerproc is the main function of a router's process. A program that opens a router.Client must begin with
//
//	if routerproc.IsReexec() {
//		os.Exit(routerproc.Main())
//	}
package routerproc

import (
	"fmt"
	"os"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/dns"
	"github.com/blixard/blixard/vmm/network/kernel"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/userspace"
)

// IsReexec reports whether this process was started as a router.
func IsReexec() bool { return len(os.Args) == 2 && os.Args[0] == router.Name }

// Main runs the router, and returns the exit code.
func Main() int {
	_ = os.WriteFile("/proc/self/comm", []byte(router.Name), 0) // for ps, which would show "exe"
	if err := router.Serve(os.Args[1], os.Stdin, openBackend); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func openBackend(env router.Env) (router.Backend, error) {
	switch env.Mode {
	case logv1.NetworkMode_NETWORK_MODE_ROOTLESS:
		return userspace.Open(env, env.DialHypervisor, dns.HostResolvers("/etc/resolv.conf"))
	case logv1.NetworkMode_NETWORK_MODE_ROOT:
		return kernel.Open(env)
	default:
		return nil, fmt.Errorf("this program has no router for the mode %v", env.Mode)
	}
}
