package runner

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/network/kernel"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/tunnel"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// NetworkMode is the way in which a host connects its VMs to routed networks.
type NetworkMode string

const (
	// NetworkAuto is NetworkRoot if that is possible, and NetworkRootless otherwise.
	NetworkAuto NetworkMode = "auto"
	// NetworkRoot uses the taps, routes and nftables of the daemon's network namespace.
	NetworkRoot NetworkMode = "root"
	// NetworkRootless uses only sockets, and changes nothing on the host.
	NetworkRootless NetworkMode = "rootless"
)

const (
	modeRoot     = logv1.NetworkMode_NETWORK_MODE_ROOT
	modeRootless = logv1.NetworkMode_NETWORK_MODE_ROOTLESS
)

// openRouter connects to the host's router.
func (h *Host) openRouter() error {
	key, err := tunnel.LoadKey(filepath.Join(h.cfg.StateDir, "wireguard.key"))
	if err != nil {
		return err
	}
	h.endOldRouters()
	mode, why, err := h.chooseNetworkMode()
	if err != nil {
		return err
	}
	node, _ := strconv.ParseUint(h.cfg.HostID, 10, 64) // a host with another id is in no table
	h.networkMode = mode
	h.router, err = router.Open(router.Config{
		Identity: router.Identity{Node: node, Mode: mode, Key: key},
		Dir:      h.paths.routerDir(), Cgroup: h.cfg.Spawner.Cgroup, Detail: why, Log: h.cfg.Log,
		Routed: func(revision uint64) { h.sendObservation(vmm.Observed{Routed: revision}) },
		Report: h.reportNetwork,
	})
	return err
}

// endOldRouters ends the routers that have neither a daemon nor a VM. A machine that joins again with an empty data
// directory is another host. The router of the old one would keep the tunnel and its port.
func (h *Host) endOldRouters() {
	hosts, _ := os.ReadDir(h.cfg.RunRoot)
	for _, entry := range hosts {
		other := layout{run: filepath.Join(h.cfg.RunRoot, entry.Name())}
		vms, _ := filepath.Glob(filepath.Join(other.runsDir(), "*"))
		if other.run != h.paths.run && router.IsRunning(other.routerDir()) && !slices.ContainsFunc(vms, func(dir string) bool { return !shimclient.Dead(dir) }) {
			h.warnIfError("failed to end the router of an earlier host", router.LeaveAbandoned(h.ctx, other.routerDir()))
		}
	}
}

// reportNetwork passes the router's report on. The first one is part of the inventory.
func (h *Host) reportNetwork(r *logv1.HostNetwork) {
	h.factsMu.Lock()
	defer h.factsMu.Unlock()
	h.network = r
	if h.inventorySent {
		h.sendObservation(vmm.Observed{Network: r})
	}
}

// chooseNetworkMode returns the mode, and why it is not ROOT.
func (h *Host) chooseNetworkMode() (mode logv1.NetworkMode, why string, err error) {
	mode = modeRootless
	why = "the node's network mode is rootless"
	if wanted := h.cfg.NetworkMode; wanted == NetworkAuto || wanted == NetworkRoot {
		switch err := kernel.Check(h.paths.routerDir()); {
		case err == nil:
			mode = modeRoot
			why = ""
		case wanted == NetworkRoot:
			return 0, "", fmt.Errorf("the network mode root is not possible: %w", err)
		default:
			why = err.Error()
		}
	}
	if inUse := router.ModeInUse(h.paths.routerDir()); inUse != 0 && inUse != mode {
		mode = inUse
		why = "running VMs use this mode; it changes when the daemon starts without them"
		h.cfg.Log.Warn("the network mode is not the configured one", "mode", mode, "why", why)
	}
	return mode, why, nil
}

// ApplyNetworkTable passes a change of the cluster's table to the router, without blocking.
func (h *Host) ApplyNetworkTable(change *logv1.NetworkTable) { h.router.Apply(change) }

// ExtendNetworkLease passes the end of the host's lease to the router, in BOOTTIME nanoseconds, without blocking.
func (h *Host) ExtendNetworkLease(deadline int64) { h.router.ExtendLease(deadline) }

// ReachedPeers returns the ids of the hosts that answer through the tunnel.
func (h *Host) ReachedPeers() []uint64 { return h.router.Reached() }

// LeaveNetworks ends the router, which removes its routes, rules and settings. Only the next Host starts another one.
func (h *Host) LeaveNetworks() {
	h.warnIfError("failed to remove the network of this host", h.router.Leave())
}

// plugsOf returns the taps that a VM needs on this host.
func (h *Host) plugsOf(a *logv1.Assignment) ([]links.Plug, error) {
	plugs, err := network.PlugsOf(a)
	return slices.DeleteFunc(plugs, func(p links.Plug) bool { return p.Bridge == "" && h.networkMode != modeRoot }), err
}

// attachmentOf returns the host's end of a VM's interface on a routed network. run is the VM's run directory.
func (h *Host) attachmentOf(uid, run string, index int, mac string) router.Attachment {
	if h.networkMode == modeRoot {
		return router.Attachment{UID: uid, MAC: mac, Tap: h.links.Tap(uid, index)}
	}
	return router.Attachment{UID: uid, MAC: mac, Socket: filepath.Join(run, driver.NetworkSocket(index))}
}

// nicsOf returns the interfaces of a VM, with the taps or sockets that its hypervisor must use.
func (v *vm) nicsOf(a *logv1.Assignment) ([]network.NIC, error) {
	nics, err := network.NICsOf(a)
	for i, n := range nics {
		switch {
		case n.GuestConfig.Network == "" || v.h.networkMode == modeRoot:
			nics[i].Tap = v.h.links.Tap(v.uid, i)
		case a.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU, a.Hypervisor == 0: // only its build shows the hypervisor of a runner
			nics[i].Socket = v.dirWithUser().SocketPath(driver.NetworkSocket(i))
		default:
			return nil, fmt.Errorf("without root, only QEMU can join the network %s", n.GuestConfig.Network)
		}
	}
	return nics, err
}

// attachNetworks creates the taps of a VM that has no process, and connects its interfaces to the router.
func (v *vm) attachNetworks(a *logv1.Assignment, plugs []links.Plug) error {
	if len(plugs) > 0 {
		owner := v.rec.User
		if isNixSpec(a.Spec) {
			owner = v.h.nix.User
		}
		if err := v.h.links.Plug(v.uid, plugs, owner); err != nil {
			return err
		}
	}
	var routed []router.Attachment
	for i, c := range a.GetInterfaces() {
		if c.Bridge == "" {
			routed = append(routed, v.h.attachmentOf(v.uid, v.paths.Run, i, c.Mac))
		}
	}
	if len(routed) == 0 {
		return nil
	}
	if err := v.h.router.Attach(v.uid, routed); err != nil || v.h.networkMode != modeRoot {
		return err
	}
	return v.h.awaitTaps(routed)
}

// tapTimeout is how long a start waits for the router. The cluster's table can arrive after the VM's assignment.
const tapTimeout = 30 * time.Second

// awaitTaps waits until the router has brought up the taps, which it does after writing its rules.
func (h *Host) awaitTaps(list []router.Attachment) error {
	isDown := func(a router.Attachment) bool { return !links.IsUp(a.Tap) }
	for end := time.Now().Add(tapTimeout); slices.ContainsFunc(list, isDown); time.Sleep(4 * time.Millisecond) {
		if h.ctx.Err() != nil || time.Now().After(end) {
			h.factsMu.Lock()
			defer h.factsMu.Unlock()
			return fmt.Errorf("the router has not set up the taps: %s", cmp.Or(h.network.Detail, "it has no table from the cluster"))
		}
	}
	return nil
}

// detachNetworks undoes attachNetworks. hasTaps is false if the VM certainly has none.
func (v *vm) detachNetworks(hasTaps bool) error {
	if err := v.h.router.Detach(func(uid string) bool { return uid == v.uid }); err != nil || !hasTaps {
		return err
	}
	return v.h.links.Unplug(v.uid)
}
