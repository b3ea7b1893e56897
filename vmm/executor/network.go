package executor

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
	"github.com/blixard/blixard/vmm/storage/hostfs"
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
		Dir:      h.paths.routerDir(),
		Cgroup:   h.cfg.Spawner.Cgroup,
		Detail:   why,
		Log:      h.cfg.Log,
		Routed:   func(revision uint64) { h.sendObservation(vmm.Observed{Routed: revision}) },
		Report:   h.reportNetwork,

		DialHypervisor: driver.DialHypervisor,
	})
	return err
}

// endOldRouters ends the routers that have neither a daemon nor a VM. A machine that joins again with an empty data
// directory is another host. The router of the old one would keep the tunnel and its port.
func (h *Host) endOldRouters() {
	isAlive := func(dir string) bool { return !shimclient.Dead(dir) }

	hosts, _ := os.ReadDir(h.cfg.RunRoot) // without the list, old routers stay
	for _, entry := range hosts {
		other := layout{run: filepath.Join(h.cfg.RunRoot, entry.Name())}
		if other.run == h.paths.run || !router.IsRunning(other.routerDir()) {
			continue
		}

		instances, err := hostfs.List(other.runsDir())
		if err == nil && !slices.ContainsFunc(instances, isAlive) {
			h.warnIfError("failed to end the router of an earlier host", router.LeaveAbandoned(h.ctx, other.routerDir()))
		}
	}
}

// reportNetwork passes the router's report on. The first one is part of the inventory.
func (h *Host) reportNetwork(report *logv1.HostNetwork) {
	h.factsMu.Lock()
	defer h.factsMu.Unlock()
	h.network = report
	if h.inventorySent {
		h.sendObservation(vmm.Observed{Network: report})
	}
}

// chooseNetworkMode returns the mode, and why it is not ROOT.
func (h *Host) chooseNetworkMode() (mode logv1.NetworkMode, why string, err error) {
	mode, why, err = h.configuredNetworkMode()
	if err != nil {
		return 0, "", err
	}

	if inUse := router.ModeInUse(h.paths.routerDir()); inUse != 0 && inUse != mode {
		mode = inUse
		why = "running VMs use this mode; it changes when the daemon starts without them"
		h.cfg.Log.Warn("the network mode is not the configured one", "mode", mode, "why", why)
	}
	return mode, why, nil
}

// configuredNetworkMode returns the mode of a host without running VMs, and why it is not ROOT.
func (h *Host) configuredNetworkMode() (mode logv1.NetworkMode, why string, err error) {
	wanted := h.cfg.NetworkMode
	if wanted != NetworkAuto && wanted != NetworkRoot {
		return modeRootless, "the node's network mode is rootless", nil
	}

	err = kernel.Check(h.paths.routerDir())
	switch {
	case err == nil:
		return modeRoot, "", nil
	case wanted == NetworkRoot:
		return 0, "", fmt.Errorf("the network mode root is not possible: %w", err)
	default:
		return modeRootless, err.Error(), nil
	}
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

// planNetworks adds the interfaces of a start to its record, and returns the taps that the VM needs on this host.
func (h *Host) planNetworks(assignment *logv1.Assignment, rec *record) ([]links.TapConfig, error) {
	plugs, err := network.TapConfigsOf(assignment)
	if err != nil {
		return nil, err
	}
	if h.networkMode != modeRoot { // routed networks then use sockets
		plugs = slices.DeleteFunc(plugs, func(plug links.TapConfig) bool { return plug.Bridge == "" })
	}
	rec.Plugs = len(plugs)

	nics, err := network.NICsOf(assignment)
	if err != nil {
		return nil, err
	}
	for _, nic := range nics {
		rec.Nets = append(rec.Nets, nic.GuestConfig)
	}
	return plugs, nil
}

// attachmentOf returns the host's end of a VM's interface on a routed network. run is the VM's run directory.
func (h *Host) attachmentOf(uid, run string, index int, mac string) router.Attachment {
	if h.networkMode == modeRoot {
		return router.Attachment{UID: uid, MAC: mac, Tap: h.links.Tap(uid, index)}
	}
	return router.Attachment{UID: uid, MAC: mac, Socket: filepath.Join(run, driver.NetworkSocket(index))}
}

// nicsOf returns the interfaces of a VM, with the taps or sockets that its hypervisor must use.
func (v *vm) nicsOf(assignment *logv1.Assignment) ([]network.NIC, error) {
	nics, err := network.NICsOf(assignment)
	if err != nil {
		return nil, err
	}

	// Only its build shows the hypervisor of a Nix runner, so the assignment may have none, or an earlier one.
	mayBeQEMU := v.rec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU || v.rec.Hypervisor == 0
	for i, nic := range nics {
		isRouted := nic.GuestConfig.Network != ""
		switch {
		case !isRouted || v.h.networkMode == modeRoot:
			nics[i].Tap = v.h.links.Tap(v.uid, i)
		case mayBeQEMU:
			nics[i].Socket = v.dirWithUser().SocketPath(driver.NetworkSocket(i))
		default:
			return nil, fmt.Errorf("without root, only QEMU can join the network %s", nic.GuestConfig.Network)
		}
	}
	return nics, nil
}

// attachNetworks creates the taps of a VM that has no process, and connects its interfaces to the router.
func (v *vm) attachNetworks(assignment *logv1.Assignment, plugs []links.TapConfig) error {
	if len(plugs) > 0 {
		owner := v.rec.User
		if isNixSpec(assignment.Spec) {
			owner = v.h.nix.User
		}
		if err := v.h.links.Plug(v.uid, plugs, owner); err != nil {
			return err
		}
	}

	var routed []router.Attachment
	for i, config := range assignment.GetInterfaces() {
		if config.Bridge == "" {
			routed = append(routed, v.h.attachmentOf(v.uid, v.paths.Run, i, config.Mac))
		}
	}
	if len(routed) == 0 {
		return nil
	}

	if err := v.h.router.Attach(v.uid, routed); err != nil {
		return err
	}
	if v.h.networkMode == modeRoot {
		return v.h.awaitTaps(routed)
	}
	return nil
}

// tapTimeout is how long a start waits for the router. The cluster's table can arrive after the VM's assignment.
const tapTimeout = 30 * time.Second

// awaitTaps waits until the router has brought up the taps, which it does after writing its rules.
func (h *Host) awaitTaps(attachments []router.Attachment) error {
	isDown := func(attachment router.Attachment) bool { return !links.IsUp(attachment.Tap) }

	deadline := time.Now().Add(tapTimeout)
	for slices.ContainsFunc(attachments, isDown) {
		if h.ctx.Err() != nil || time.Now().After(deadline) {
			return fmt.Errorf("the router has not set up the taps: %s", h.whyNoTaps())
		}
		time.Sleep(4 * time.Millisecond)
	}
	return nil
}

func (h *Host) whyNoTaps() string {
	h.factsMu.Lock()
	defer h.factsMu.Unlock()
	return cmp.Or(h.network.GetDetail(), "it has no table from the cluster")
}

// detachNetworks undoes attachNetworks. mayHaveTaps is false if the VM certainly has none.
func (v *vm) detachNetworks(mayHaveTaps bool) error {
	isThisVM := func(uid string) bool { return uid == v.uid }
	if err := v.h.router.Detach(isThisVM); err != nil {
		return err
	}

	if !mayHaveTaps {
		return nil
	}
	return v.h.links.Unplug(v.uid)
}
