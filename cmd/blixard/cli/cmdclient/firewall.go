package cmdclient

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	// firewallTimeout limits the wait for hosts that have not checked a new port yet.
	firewallTimeout = 10 * time.Second
	// maxFirewallVMs is the limit of CheckFirewallsRequest.vms.
	maxFirewallVMs = 1000
)

// WarnAboutFirewalls prints the published ports of some VMs that the firewall of a host keeps clients from, and the
// commands that open them. A VM may be nil.
func (cli *Client) WarnAboutFirewalls(vms ...*blixardv1.VM) {
	var names []string
	hasPorts := func(i *blixardv1.Interface) bool { return len(i.Ports) > 0 }
	for _, vm := range vms {
		if slices.ContainsFunc(vm.GetEffectiveSpec().NetworkInterfaces(), hasPorts) {
			names = append(names, vm.Name)
		}
	}
	cli.warnAboutPortsOf(names...)
}

// WarnAboutIngressPorts is WarnAboutFirewalls for the ingress, if there is one. It reports whether a host blocks a port.
func (cli *Client) WarnAboutIngressPorts(ingress *blixardv1.Ingress) (isBlocked bool) {
	return ingress.Vm != "" && cli.warnAboutPortsOf(ingress.Vm)
}

func (cli *Client) warnAboutPortsOf(names ...string) (isBlocked bool) {
	for some := range slices.Chunk(names, maxFirewallVMs) {
		resp, err := cli.checkFirewalls(some)
		if err != nil {
			fmt.Fprintf(cli.Err, "Warning: the firewalls of the hosts were not checked: %v.\n", err)
			return isBlocked
		}

		for _, finding := range resp.Findings {
			isBlocked = isBlocked || finding.Reason == string(vocab.FirewallBlocked)
			if finding.Reason == string(vocab.FirewallLimited) { // the owner may have chosen the clients
				fmt.Fprintf(cli.Err, "Note: %s.\n", finding.Message)
			} else {
				fmt.Fprintf(cli.Err, "Warning: %s.\n", finding.Message)
			}
			if finding.Command != "" {
				fmt.Fprintf(cli.Err, "  To admit all clients (only ufw keeps that after a reboot), run there: %s\n", finding.Command)
			}
		}
		if resp.Incomplete {
			fmt.Fprintln(cli.Err, "Warning: only the firewalls of the first hosts were checked. 'blixard doctor' checks that of its machine.")
		}
	}
	return isBlocked
}

// checkFirewalls calls CheckFirewalls until no finding is pending, or firewallTimeout has passed.
func (cli *Client) checkFirewalls(vms []string) (*blixardv1.CheckFirewallsResponse, error) {
	ctx, cancel := context.WithTimeout(cli.CommandContext(), 2*firewallTimeout)
	defer cancel()

	isPending := func(f *blixardv1.FirewallFinding) bool { return f.Reason == string(vocab.FirewallPending) }
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		resp, err := cli.API.Network.CheckFirewalls(ctx, &blixardv1.CheckFirewallsRequest{Vms: vms})
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(resp.Findings, isPending) || time.Since(began) > firewallTimeout {
			return resp, nil
		}
	}
}

// runningVMs returns the VMs that run after their changes.
func runningVMs(results []output.Result) (vms []*blixardv1.VM) {
	for _, result := range results {
		if vm, _ := result.Message.(*blixardv1.VM); vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING {
			vms = append(vms, vm)
		}
	}
	return vms
}
