package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/client"
)

// NodeCmd has the commands of 'blixard node' that work from any machine.
type NodeCmd struct {
	List     nodeListCmd       `cmd:"" aliases:"ls" help:"List nodes."`
	Get      nodeGetCmd        `cmd:"" help:"Show a node."`
	Invite   nodeInviteCmd     `cmd:"" help:"Print an invitation that adds other machines."`
	Remove   removeCmd         `cmd:"" aliases:"rm" help:"Remove a node from the cluster."`
	Promote  nodePromoteCmd    `cmd:"" group:"Rarely needed:" help:"Give a node a vote. A host becomes a server, and its VMs continue to run."`
	Demote   nodeDemoteCmd     `cmd:"" group:"Rarely needed:" help:"Remove the vote of a server. The server keeps the state of the cluster."`
	Stats    nodeStatsCmd      `cmd:"" help:"Show live resource usage of nodes."`
	Cordon   nodeCordonCmd     `cmd:"" help:"Stop placing new VMs on nodes. Their VMs stay."`
	Uncordon nodeUncordonCmd   `cmd:"" help:"End a cordon or a drain. VMs that a drain has stopped start again; moved VMs stay."`
	Drain    nodeDrainCmd      `cmd:"" help:"Move all VMs away, as for maintenance. Asks before restarts."`
	Off      nodeConfirmOffCmd `cmd:"" name:"confirm-off" group:"Rarely needed:" help:"Confirm that a machine is off, so that VMs with copies or no data restart elsewhere at once."`
	Label    nodeLabelCmd      `cmd:"" help:"Change the labels of a node. VMs that run there stay."`
	Accept   nodeAcceptCmd     `cmd:"" name:"accept-address" group:"Rarely needed:" help:"Confirm new addresses of a node, so that all hosts close them to their guests."`
	Blocked  nodeBlockedCmd    `cmd:"" group:"Rarely needed:" help:"List the blocked services of microvm.nix."`
	Unblock  nodeUnblockCmd    `cmd:"" group:"Rarely needed:" help:"Let a service of microvm.nix start again, after the VM that took it over is deleted."`
	Profile  profileCmd        `cmd:"" group:"Rarely needed:" help:"Save a profile of a node's daemon, for 'go tool pprof'. Only for admins."`
}

type nodeListCmd struct {
	Stale bool `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *nodeListCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListNodes(c.Stale)
	if err != nil {
		return err
	}
	tab := nodeTable(all.GetNodes()...)
	tab.Notes = append(tab.Notes, unreachablePairs(all.GetNodes()...)...)
	tab.Notes = append(tab.Notes, narrowPairs(all.GetNodes()...)...)
	tab.Notes = append(tab.Notes, unacceptedAddresses(all.GetNodes()...)...)
	return cli.Print(all, tab)
}

// unreachablePairs returns lines that name each pair of hosts whose VMs can't reach each other, once.
func unreachablePairs(nodes ...*blixardv1.Node) (notes []string) {
	type pair struct{ from, to string }
	isNamed := map[pair]bool{}
	for _, node := range nodes {
		var peers []string
		for _, peer := range node.GetStatus().GetUnreachablePeers() {
			if !isNamed[pair{from: peer, to: node.Name}] {
				isNamed[pair{from: node.Name, to: peer}] = true
				peers = append(peers, peer)
			}
		}

		if len(peers) > 0 {
			notes = append(notes, fmt.Sprintf("%s can't reach %s: allow UDP between them (port %d on %[1]s), so that their VMs reach each other",
				node.Name, strings.Join(peers, ", "), node.Status.TunnelPort))
		}
	}
	return notes
}

// narrowPairs returns a line for each pair of hosts between which the network silently drops large packets.
func narrowPairs(nodes ...*blixardv1.Node) (notes []string) {
	type finding struct {
		from, to string
		mtu      uint32
	}
	isNamed := map[finding]bool{}
	for _, node := range nodes {
		for _, path := range node.GetStatus().GetNarrowPaths() {
			if isNamed[finding{from: path.Node, to: node.Name, mtu: path.Mtu}] {
				continue
			}
			isNamed[finding{from: node.Name, to: path.Node, mtu: path.Mtu}] = true

			effect := fmt.Sprintf("Blixard sends smaller ones, but other programs can hang: set the MTU of both hosts to %d", path.Mtu)
			if path.Mtu == 0 {
				effect = "connections of VMs hang: set the MTU of both hosts to 1280 or less, and let fragments pass"
			}
			notes = append(notes, fmt.Sprintf("large packets between %s and %s are lost; %s", node.Name, path.Node, effect))
		}
	}
	return notes
}

func getNode(cli *cmdclient.Client, name string) (*blixardv1.Node, error) {
	return cli.API.Node.GetNode(cli.Context(), &blixardv1.GetNodeRequest{Name: name})
}

// vmsOn returns the names of the VMs on a node.
func vmsOn(cli *cmdclient.Client, node string, stale bool) ([]string, error) {
	all, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return cli.API.VM.ListVMs(cli.Context(), &blixardv1.ListVMsRequest{PageToken: token, Node: node, Stale: stale})
	})
	return cmdclient.Names(all.GetVms()), err
}

type nodeGetCmd struct {
	Name  string `arg:"" help:"Name of the node." predictor:"node"`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *nodeGetCmd) Run(cli *cmdclient.Client) error {
	node, err := cli.API.Node.GetNode(cli.Context(), &blixardv1.GetNodeRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	if err := cli.Print(node, nodeDetails(node)); err != nil {
		return err
	}
	if !cli.Format.IsTable() || node.GetStatus().GetVmCount() == 0 {
		return nil
	}

	vms, err := vmsOn(cli, node.GetName(), c.Stale)
	if err != nil {
		return err
	}
	if len(vms) > 0 {
		fmt.Fprintf(cli.Out, "\nVMs: %s\n", strings.Join(vms, " "))
	}
	return nil
}

// nodeDetails returns a table of one node with notes.
func nodeDetails(node *blixardv1.Node) output.Table {
	table := nodeTable(node)
	if why := node.GetStatus().GetMessage(); why != "" {
		table.Notes = append(table.Notes, "accepts no new VMs: "+why)
	}
	if labels := output.Labels(node.GetLabels()); labels != "" {
		table.Notes = append(table.Notes, "labels: "+labels)
	}
	table.Notes = slices.Concat(table.Notes, drainNotes(node), unacceptedAddresses(node), unreachablePairs(node), narrowPairs(node), node.GetStatus().GetDetails())
	return table
}

// unacceptedAddresses returns a line for each node whose new addresses wait for an admin.
func unacceptedAddresses(nodes ...*blixardv1.Node) (notes []string) {
	for _, node := range nodes {
		addresses := slices.DeleteFunc(slices.Clone(node.GetStatus().GetUnacceptedAddresses()), isOfDockerBridge)
		if len(addresses) > 0 {
			notes = append(notes, fmt.Sprintf("%s reports new addresses that are open to the guests of hosts in other subnets; "+
				"if they are its own, run 'blixard node accept-address %[1]s %s'", node.Name, advice.Command(addresses).String()))
		}
	}
	return notes
}

// isOfDockerBridge reports whether an address is the default of docker0. Other hosts have no route to that bridge, and its
// own host closes it to guests, so an admin has nothing to decide.
func isOfDockerBridge(address string) bool { return address == "172.17.0.1/16" }

type nodeAcceptCmd struct {
	Name      string   `arg:"" help:"Name of the node." predictor:"node"`
	Addresses []string `arg:"" name:"address" help:"Addresses with their prefix lengths. Later addresses in these subnets are accepted too."`
}

func (c *nodeAcceptCmd) Run(cli *cmdclient.Client) error {
	return changeNodes(cli, []string{c.Name}, func(id, name string) (*blixardv1.Node, error) {
		return cli.API.Node.AcceptNodeAddresses(cli.Context(), &blixardv1.AcceptNodeAddressesRequest{RequestId: id, Name: name, Addresses: c.Addresses})
	})
}

type nodeCordonCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

func (c *nodeCordonCmd) Run(cli *cmdclient.Client) error {
	return changeNodes(cli, c.Names, func(id, name string) (*blixardv1.Node, error) {
		return cli.API.Node.CordonNode(cli.Context(), &blixardv1.CordonNodeRequest{RequestId: id, Name: name})
	})
}

type nodeUncordonCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

func (c *nodeUncordonCmd) Run(cli *cmdclient.Client) error {
	return changeNodes(cli, c.Names, func(id, name string) (*blixardv1.Node, error) {
		return cli.API.Node.UncordonNode(cli.Context(), &blixardv1.UncordonNodeRequest{RequestId: id, Name: name})
	})
}

type nodeLabelCmd struct {
	Name   string   `arg:"" help:"Name of the node." predictor:"node"`
	Labels []string `arg:"" name:"label" help:"KEY=VALUE sets a label, and KEY- removes it."`
}

func (c *nodeLabelCmd) Run(cli *cmdclient.Client) error {
	// The update removes a label that is in the mask, but not in labels.
	labels := map[string]string{}
	var mask []string
	for _, text := range c.Labels {
		if key, value, isSet := strings.Cut(text, "="); isSet {
			labels[key] = value
			mask = append(mask, "labels."+key)
			continue
		}

		key, isRemoved := strings.CutSuffix(text, "-")
		if !isRemoved || key == "" {
			return failure.Usagef("%s: want KEY=VALUE to set a label, or KEY- to remove it", text)
		}
		mask = append(mask, "labels."+key)
	}

	return changeNodes(cli, []string{c.Name}, func(id, name string) (*blixardv1.Node, error) {
		return cli.API.Node.UpdateNode(cli.Context(), &blixardv1.UpdateNodeRequest{RequestId: id, Name: name, Labels: labels, UpdateMask: mask})
	})
}

// changeNodes requests a change of each node, and prints the nodes.
func changeNodes(cli *cmdclient.Client, names []string, request func(id, name string) (*blixardv1.Node, error)) error {
	return cli.ChangeAll(names, nil, func(id, name string) (*cmdclient.Change, error) {
		node, err := request(id, name)
		if err != nil {
			return nil, err
		}
		return cmdclient.Completed(output.Result{Message: node, Table: nodeTable(node)}), nil
	})
}

// changeNodesQuietly requests a change of each node, and prints only errors.
func changeNodesQuietly(cli *cmdclient.Client, names []string, request func(id, name string) (*blixardv1.Node, error)) error {
	return cli.ChangeEach(names, func(name string) error {
		return cli.RunChange(func(id string) error {
			_, err := request(id, name)
			return err
		})
	})
}

type nodeInviteCmd struct {
	Names []string       `arg:"" optional:"" name:"name" help:"Names of the machines, each of which can join once (default: one machine with any name)."`
	Role  string         `enum:"auto,server,standby,host" default:"auto" help:"server (votes), standby (a server without a vote), host (only runs VMs), or auto: a server if the cluster has fewer than three."`
	TTL   *time.Duration `name:"ttl" help:"How long the invitation is valid (default 1h, and 720h with names)."`
	AdvertiseFlag
}

func (*nodeInviteCmd) Help() string {
	return "Install Blixard on the new machine, and run the printed 'blixard cluster join' there as root. " +
		"The node is named after the machine's host name.\n\n" +
		"With names, only the token is printed. A machine joins by itself if its setting invitation_file names a file with that token."
}

func (c *nodeInviteCmd) Run(cli *cmdclient.Client) error {
	role := blixardv1.NodeRole_value["NODE_ROLE_"+strings.ToUpper(c.Role)] // auto becomes the unspecified role
	request := &blixardv1.CreateTokenRequest{
		Kind:      blixardv1.TokenKind_TOKEN_KIND_NODE,
		Advertise: c.Advertise,
		NodeRole:  blixardv1.NodeRole(role),
		NodeNames: c.Names,
	}
	if c.TTL != nil {
		request.Lifetime = durationpb.New(*c.TTL)
	}

	if len(c.Names) > 0 {
		return printToken(cli, request, "Save it on these machines, in the file that their setting invitation_file names:", "")
	}
	return printToken(cli, request, "Run this on one other machine:", JoinCommand+" ")
}

func nodeTable(nodes ...*blixardv1.Node) output.Table {
	table := output.Table{
		Head: []string{"NAME", "STATUS", "SERVER", "HOST", "VMS", "VCPUS", "MEMORY", "AGE"},
		Wide: []string{"UID", "ADDRESS", "DISK", "HYPERVISORS", "LABELS", "VERSION"},
	}
	for _, node := range nodes {
		table.AddRow(node.GetName(), nodeRow(node)...)
		if why := node.GetStatus().GetVoteMessage(); why != "" {
			table.Notes = append(table.Notes, why)
		}
	}
	return table
}

// nodeRow returns the cells of a node in nodeTable.
func nodeRow(node *blixardv1.Node) []string {
	status := node.GetStatus()
	var vms, vcpus, memory, disk string
	if status.GetHost() {
		used := status.GetAllocated()
		capacity := status.GetCapacity()
		vms = fmt.Sprint(status.GetVmCount())
		vcpus = fmt.Sprintf("%d/%d", used.GetVcpus(), capacity.GetVcpus())
		memory = output.Size(used.GetMemoryBytes()) + "/" + output.Size(capacity.GetMemoryBytes())
		disk = output.Size(used.GetDiskBytes()) + "/" + output.Size(capacity.GetDiskBytes())
	}

	return []string{
		node.GetName(),
		nodeStatus(node),
		serverText(node),
		yesOrNo(status.GetHost()),
		vms,
		vcpus,
		memory,
		output.Age(node.GetCreateTime()),

		// The columns of -o wide.
		node.GetUid(),
		status.GetAddress(),
		disk,
		HypervisorsText(status.GetHypervisors()),
		output.Labels(node.GetLabels()),
		status.GetVersion(),
	}
}

func serverText(node *blixardv1.Node) string {
	switch status := node.GetStatus(); {
	case !status.GetServer():
		return "no"
	case status.GetVoter():
		return "voter"
	case status.GetPhase() == blixardv1.NodePhase_NODE_PHASE_LEAVING:
		return "leaving"
	case node.GetSpec().GetDemoted():
		return "demoted"
	}
	return "no vote"
}

func nodeStatus(node *blixardv1.Node) string {
	status := node.GetStatus()
	words := []string{output.CamelCase(status.GetPhase().String(), "NODE_PHASE_")}
	if reason := status.GetReason(); reason != "" {
		words = append(words, reason)
	}

	switch {
	case status.GetDrain().GetDone():
		words = append(words, "Drained")
	case node.GetSpec().GetDrain() != nil:
		words = append(words, "Draining")
	case node.GetSpec().GetCordoned() && vocab.NodeReasonOf(status) != vocab.NodeRemoved:
		words = append(words, "Cordoned")
	}
	return strings.Join(words, ",")
}

// HypervisorsText returns a node's hypervisors, for a table.
func HypervisorsText(list []*blixardv1.NodeHypervisor) string {
	var names []string
	for _, hypervisor := range list {
		name := output.KebabCase(hypervisor.GetHypervisor().String(), "HYPERVISOR_")
		if hypervisor.GetKvm() {
			name += "+kvm"
		}
		names = append(names, name)
	}
	return strings.Join(names, ",")
}
