package host

import (
	"github.com/blixard/blixard/vmm/network/router/routerproc"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// ChildMain returns the main function of this process if the daemon has started it, and otherwise nil.
func ChildMain() func() int {
	switch {
	case shimclient.IsReexec(): // the parent of a VM
		return shimclient.Main
	case routerproc.IsReexec(): // the router of the host
		return routerproc.Main
	case blockserver.IsReexec(): // the server of one copy of a volume
		return blockserver.Main
	}
	return nil
}
