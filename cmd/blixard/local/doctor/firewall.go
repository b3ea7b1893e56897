package doctor

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/network/kernel"
	"github.com/blixard/blixard/vmm/network/ruleset"
)

const onlyUfwSaves = " (only ufw keeps that after a reboot)"

// checkPublished checks that the firewall of this machine admits the published ports.
func (d doctor) checkPublished(ctx context.Context) *check {
	status := d.ownStatus(ctx)
	switch {
	case !status.GetHost():
		return ok("not checked, because no host responds on this machine")
	case status.NetworkMode != blixardv1.NetworkMode_NETWORK_MODE_ROOT:
		return ok("not checked: without root, the firewall's input rules apply, as for any program")
	}

	findings, err := d.firewallFindings(ctx)
	if err != nil {
		return warning("the ports were not checked: "+err.Error(), "run 'blixard doctor' again when the cluster responds, as a user with a role")
	}
	if len(findings) == 0 {
		return ok("the node has found no port that the firewall of this machine blocks")
	}

	var messages, commands []string
	isOnlyLimited := true
	for _, finding := range findings {
		messages = append(messages, finding.Message)
		if finding.Reason == string(vocab.FirewallLimited) { // the owner has chosen the clients
			continue
		}
		isOnlyLimited = false
		if finding.Command != "" && !slices.Contains(commands, finding.Command) {
			commands = append(commands, finding.Command)
		}
	}

	if isOnlyLimited {
		return ok("%s", strings.Join(messages, "; "))
	}
	if len(commands) == 0 {
		return warning(strings.Join(messages, "; "), "accept the ports in the forward rules of the firewall")
	}
	return warning(strings.Join(messages, "; "), "to admit all clients, run '"+strings.Join(commands, "' and '")+"'"+onlyUfwSaves)
}

func (d doctor) firewallFindings(ctx context.Context) ([]*blixardv1.FirewallFinding, error) {
	cluster, err := d.Node.Status(ctx)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	client := d.Node.Dial()
	defer client.Close()
	resp, err := client.API.Network.CheckFirewalls(ctx, &blixardv1.CheckFirewallsRequest{Node: cluster.GetStatus().GetNode()})
	return resp.GetFindings(), err
}

// closeForwarding closes only Blixard's interfaces, in a table of its own. So it works beside any firewall, and beside Docker.
const closeForwarding = `sudo nft "add table inet published; ` +
	`add chain inet published forward { type filter hook forward priority 0; }; ` +
	`add rule inet published forward iifname != blx* oifname blx* ct state new drop"`

// checkForwarding warns an owner who has closed the ports of the machine, and may expect that to include published ports.
func (d doctor) checkForwarding() *check {
	switch {
	case d.ofRoot:
		return ok("'sudo blixard doctor' checks the firewall")
	case d.networkMode() == executor.NetworkRootless || os.Geteuid() != 0 || kernel.CheckSystem() != nil:
		return ok("the node forwards no packets")
	}

	if problem := checkGuestsPass(); problem != nil {
		return problem
	}

	input, err := kernel.FindOpenForwarding()
	if err != nil {
		return warning(err.Error(), "run 'blixard doctor' again")
	}
	if input == nil {
		return ok("no rules of nftables close input and leave forwarding open")
	}

	const private = "publish private ports at 127.0.0.1, or run "
	message := string(input.Program()) + " closes input, but not forwarding, so each published port is open to all clients"
	if input.Program() == vocab.Ufw {
		return warning(message, private+"'sudo ufw default deny routed'")
	}
	return warning(message, private+"'"+closeForwarding+"' at each boot")
}

// checkGuestsPass returns nil unless a rule, such as a final REJECT, keeps guests from each other or from their name server.
func checkGuestsPass() *check {
	chains, err := kernel.FindChainsAgainstGuests()
	if err != nil {
		return warning(err.Error(), "run 'blixard doctor' again")
	}

	var commands []string
	for _, chain := range chains {
		commands = append(commands, commandsForGuests(chain)...)
	}
	if len(commands) == 0 {
		return nil
	}
	slices.Sort(commands)
	return warning("a rule of the firewall drops the packets of VMs", "run '"+strings.Join(slices.Compact(commands), " && ")+"'"+onlyUfwSaves)
}

// commandsForGuests returns the commands that let the connections of guests pass a chain, with their replies.
func commandsForGuests(chain *ruleset.Chain) []string {
	var fromGuests, replies string
	switch chain.Program() {
	case vocab.Firewalld: // checkNetwork reports the missing zone
		return nil
	case vocab.Ufw:
		return []string{"sudo ufw prepend allow in on blx+", "sudo ufw route prepend allow in on blx+"}
	case vocab.Iptables:
		insert := advice.Command{"sudo", chain.Table.FamilyName() + "tables", "-t", chain.Table.Name, "-I", chain.Name}.String()
		fromGuests = insert + " -i blx+ -j ACCEPT"
		replies = insert + " -o blx+ -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
	default:
		insert := advice.Command{"sudo", "nft", "insert", "rule", chain.Table.FamilyName(), chain.Table.Name, chain.Name}.String()
		fromGuests = insert + ` iifname "blx*" accept`
		replies = insert + ` oifname "blx*" ct state established,related accept`
	}

	if chain.Hook == unix.NF_INET_FORWARD {
		return []string{fromGuests, replies}
	}
	return []string{fromGuests}
}
