package doctor

import (
	"cmp"
	"context"
	"errors"
	"net"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/cmd/blixard/packaging"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/network/links"
)

func (d doctor) checkConfig() *check {
	if d.ConfigError != nil {
		return failed(d.ConfigError.Error(), "correct the file")
	}
	return ok("%s", cmp.Or(d.ConfigFile, "no file, so all settings have their defaults"))
}

func (d doctor) checkService(ctx context.Context) *check {
	const unit = packaging.DaemonUnit
	if d.IsRunning() && daemon.IsShutDown(&d.Config) {
		return warning("the node starts no VM, because of 'blixard node stop-vms'", "run 'blixard node stop-vms --cancel' as the user of the node")
	}
	if what, next := d.BootProblem(); what != "" {
		return warning(what, next)
	}

	restart := "run 'blixard node restart'"
	if d.ofRoot {
		restart = "run 'sudo blixard node restart'"
	}
	active := d.Service.IsActive(ctx)
	enabled := d.Service.IsEnabled(ctx)
	switch {
	case !active && enabled:
		return failed(unit+" does not run", "see '"+d.Service.Command("journalctl", "-u "+unit)+"', and "+restart)
	case !active && d.IsRunning():
		return warning("the node runs outside of "+unit+", so its VMs don't start at boot", restart)
	case !active:
		return ok("%s is off; 'blixard run' starts it", unit)
	case !enabled:
		return warning(unit+" runs, but does not start at boot", restart)
	case !d.Service.StopsGuests(ctx):
		return warning(packaging.GuestsUnit+" is off, so VMs don't run, or lose power at a shutdown", restart)
	case !d.Service.WaitsForMountOf(ctx, d.Config.DataDir):
		return warning(unit+" may start before "+d.Config.DataDir+" is mounted", restart)
	}
	return ok("%s runs, and starts at boot", unit)
}

func checkAccess() *check {
	if err := unix.Access(local.SystemSocket, unix.W_OK); errors.Is(err, unix.EACCES) {
		return warning("you can use the node of this machine only with sudo", "run 'sudo usermod -aG "+advice.Word(socket.Group)+" $USER', and log in again")
	}
	return ok("you can use the node of this machine")
}

// checkAddress checks that the address will last which the node has, or would get with its first port.
func (d doctor) checkAddress(ctx context.Context) *check {
	address := cmp.Or(d.publishedAddress(ctx), d.Setting("BLIXARD_ADVERTISE", d.Config.Advertise), d.Setting("BLIXARD_LISTEN", d.Config.Listen))
	if address == daemon.NoPort {
		detected, err := daemon.DetectAddress("")
		if err != nil {
			return ok("none found; only other machines need one")
		}
		address = net.JoinHostPort(detected.IP.String(), client.DefaultPort)
	}

	ip, flaw := daemon.AddressFlaw(address)
	switch {
	case flaw.IsFatal():
		return failed(flaw.Explain(ip))
	case flaw != links.NoFlaw:
		return warning(flaw.Explain(ip))
	}
	return ok("%s", address)
}

// checkPort checks the port that the node has, or would open for other machines.
func (d doctor) checkPort(ctx context.Context) *check {
	if own := d.publishedAddress(ctx); own != "" {
		return ok("the node listens at %s; firewalls must admit that port for TCP and UDP", own)
	}

	const defaultAddress = ":" + client.DefaultPort
	address := d.Setting("BLIXARD_LISTEN", d.Config.Listen)
	problem := failed
	if address == daemon.NoPort {
		address = defaultAddress
		problem = warning // only other machines need the port
	}

	listener, err := net.Listen("tcp", address)
	if err == nil {
		listener.Close()
		return ok("%s is free", address)
	}
	if !errors.Is(err, unix.EADDRINUSE) {
		return problem(err.Error(), "correct listen in blixard.toml")
	}

	// The port is in use, which may be by the node itself.
	rootsNodeRuns := d.ofRoot && d.Service.IsActive(ctx)
	if rootsNodeRuns && !d.IsRunning() { // this user can't connect to the node
		return ok("%s is in use; 'sudo blixard doctor' checks that the node has it", address)
	}
	if d.IsRunning() && address != defaultAddress {
		return ok("the node listens at %s", address)
	}
	_, port, _ := net.SplitHostPort(address)
	return problem("another program uses "+address, "stop the program that \"sudo ss -ltnp 'sport = :"+advice.Word(port)+"'\" shows, or set listen in blixard.toml")
}

// publishedAddress returns the address that the cluster has for the node, or "" if it has none, or the node doesn't respond.
func (d doctor) publishedAddress(ctx context.Context) string { return d.ownStatus(ctx).GetAddress() }

// ownStatus returns the status that the cluster has for the node, or nil if it has none, or the node doesn't respond.
func (d doctor) ownStatus(ctx context.Context) *blixardv1.NodeStatus {
	cluster, err := d.Node.Status(ctx)
	if err != nil {
		return nil
	}

	status := cluster.GetStatus()
	for _, node := range status.GetNodes() {
		if node.GetName() == status.GetNode() {
			return node.GetStatus()
		}
	}
	return nil
}
