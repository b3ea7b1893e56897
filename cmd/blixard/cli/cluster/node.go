package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/client"
)

// NodeCmd has the commands of 'blixard node' that work from any machine.
type NodeCmd struct {
	List     nodeListCmd       `cmd:"" aliases:"ls" help:"List nodes."`
	Get      nodeGetCmd        `cmd:"" help:"Show a node."`
	Invite   nodeInviteCmd     `cmd:"" help:"Print the command that adds another machine to the cluster."`
	Promote  nodePromoteCmd    `cmd:"" help:"Give a node a vote. A host becomes a server, and its VMs continue to run."`
	Demote   nodeDemoteCmd     `cmd:"" help:"Take the vote of a server. The server keeps the state of the cluster."`
	Stats    nodeStatsCmd      `cmd:"" help:"Show live resource usage of nodes."`
	Cordon   nodeCordonCmd     `cmd:"" help:"Stop placing new VMs on nodes. Their VMs stay."`
	Uncordon nodeUncordonCmd   `cmd:"" help:"End a cordon or a drain. VMs that a drain has stopped start again; moved VMs stay."`
	Drain    nodeDrainCmd      `cmd:"" help:"Move all VMs to other nodes. The drain continues if this command ends."`
	Off      nodeConfirmOffCmd `cmd:"" name:"confirm-off" help:"Confirm that a machine is off, so that VMs with copies or no data restart elsewhere at once."`
	Label    nodeLabelCmd      `cmd:"" help:"Change the labels of a node. VMs that run there stay."`
}

type nodeListCmd struct {
	Stale bool `help:"Read the local state of the server, which may lag behind."`
}

func (c *nodeListCmd) Run(s *session.Session) error {
	all, err := s.ListNodes(c.Stale)
	if err != nil {
		return err
	}
	tab := nodeTable(all.GetNodes()...)
	tab.Notes = append(tab.Notes, unreachablePairs(all.GetNodes()...)...)
	return s.Print(all, tab)
}

// unreachablePairs returns lines that name each pair of hosts whose VMs can't reach each other, once.
func unreachablePairs(nodes ...*blixardv1.Node) (notes []string) {
	named := map[[2]string]bool{}
	for _, n := range nodes {
		peers := slices.DeleteFunc(slices.Clone(n.GetStatus().GetUnreachablePeers()), func(peer string) bool { return named[[2]string{peer, n.Name}] })
		for _, peer := range peers {
			named[[2]string{n.Name, peer}] = true
		}
		if len(peers) > 0 {
			notes = append(notes, fmt.Sprintf("%s can't reach %s: allow UDP between them (port %d on %[1]s), so that their VMs reach each other",
				n.Name, strings.Join(peers, ", "), n.Status.TunnelPort))
		}
	}
	return notes
}

func getNode(s *session.Session, name string) (*blixardv1.Node, error) {
	return s.API.Node.GetNode(s.Context(), &blixardv1.GetNodeRequest{Name: name})
}

// vmsOn returns the names of the VMs on a node.
func vmsOn(s *session.Session, node string, stale bool) ([]string, error) {
	all, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return s.API.VM.ListVMs(s.Context(), &blixardv1.ListVMsRequest{PageToken: token, Node: node, Stale: stale})
	})
	return session.Names(all.GetVms()), err
}

type nodeGetCmd struct {
	Name  string `arg:"" help:"Name of the node." predictor:"node"`
	Stale bool   `help:"Read the local state of the server, which may lag behind."`
}

func (c *nodeGetCmd) Run(s *session.Session) error {
	n, err := s.API.Node.GetNode(s.Context(), &blixardv1.GetNodeRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	tab := nodeTable(n)
	if why := n.GetStatus().GetMessage(); why != "" {
		tab.Notes = append(tab.Notes, "accepts no new VMs: "+why)
	}
	if labels := output.Labels(n.GetLabels()); labels != "" {
		tab.Notes = append(tab.Notes, "labels: "+labels)
	}
	tab.Notes = slices.Concat(tab.Notes, drainNotes(n), unreachablePairs(n), n.GetStatus().GetDetails())
	err = s.Print(n, tab)
	if err != nil || !s.Format.IsTable() || n.GetStatus().GetVmCount() == 0 {
		return err
	}
	vms, err := vmsOn(s, n.GetName(), c.Stale)
	if err == nil && len(vms) > 0 {
		fmt.Fprintf(s.Out, "\nVMs: %s\n", strings.Join(vms, " "))
	}
	return err
}

type nodeCordonCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

func (c *nodeCordonCmd) Run(s *session.Session) error {
	return changeNodes(s, c.Names, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.CordonNode(s.Context(), &blixardv1.CordonNodeRequest{RequestId: id, Name: name})
	})
}

type nodeUncordonCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

func (c *nodeUncordonCmd) Run(s *session.Session) error {
	return changeNodes(s, c.Names, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.UncordonNode(s.Context(), &blixardv1.UncordonNodeRequest{RequestId: id, Name: name})
	})
}

type nodeLabelCmd struct {
	Name   string   `arg:"" help:"Name of the node." predictor:"node"`
	Labels []string `arg:"" name:"label" help:"KEY=VALUE sets a label, and KEY- removes it."`
}

func (c *nodeLabelCmd) Run(s *session.Session) error {
	set := map[string]string{}
	mask := []string{}
	for _, text := range c.Labels {
		key, value, sets := strings.Cut(text, "=")
		if sets {
			set[key] = value
		} else if key, sets = strings.CutSuffix(text, "-"); !sets || key == "" {
			return failure.Usagef("%s: want KEY=VALUE to set a label, or KEY- to remove it", text)
		}
		mask = append(mask, "labels."+key)
	}
	return changeNodes(s, []string{c.Name}, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.UpdateNode(s.Context(), &blixardv1.UpdateNodeRequest{RequestId: id, Name: name, Labels: set, UpdateMask: mask})
	})
}

// changeNodes requests a change of each node, and prints the nodes.
func changeNodes(s *session.Session, names []string, request func(id, name string) (*blixardv1.Node, error)) error {
	return s.ChangeAll(names, nil, func(id, name string) (*session.Change, error) {
		r, err := request(id, name)
		if err != nil {
			return nil, err
		}
		return session.Completed(output.Result{Message: r, Table: nodeTable(r)}), nil
	})
}

type nodeInviteCmd struct {
	Role string        `enum:"auto,server,standby,host" default:"auto" help:"server, standby (no vote), host or auto: a server until three vote."`
	TTL  time.Duration `name:"ttl" default:"1h" help:"How long the invitation is valid."`
	AdvertiseFlag
}

func (c *nodeInviteCmd) Run(s *session.Session) error {
	m, err := getCluster(s)
	if err != nil {
		return err
	}
	fmt.Fprintln(s.Err, output.OneLine(m.GetStatus().GetMessage()))
	return printToken(s, &blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_NODE, Lifetime: durationpb.New(c.TTL), Advertise: c.Advertise,
		NodeRole: blixardv1.NodeRole(blixardv1.NodeRole_value["NODE_ROLE_"+strings.ToUpper(c.Role)]),
	}, "Run this on one other machine:", "blixard cluster join ")
}

func nodeTable(nodes ...*blixardv1.Node) output.Table {
	t := output.Table{
		Head: []string{"NAME", "STATUS", "SERVER", "HOST", "VMS", "VCPUS", "MEMORY", "AGE"},
		Wide: []string{"UID", "ADDRESS", "DISK", "HYPERVISORS", "LABELS", "VERSION"},
	}
	for _, n := range nodes {
		st := n.GetStatus()
		host := "no"
		vms := ""
		vcpus := ""
		memory := ""
		disk := ""
		if st.GetHost() {
			host = "yes"
			c := st.GetCapacity()
			a := st.GetAllocated()
			vms = fmt.Sprint(st.GetVmCount())
			vcpus = fmt.Sprintf("%d/%d", a.GetVcpus(), c.GetVcpus())
			memory = output.Size(a.GetMemoryBytes()) + "/" + output.Size(c.GetMemoryBytes())
			disk = output.Size(a.GetDiskBytes()) + "/" + output.Size(c.GetDiskBytes())
		}
		t.AddRow(n.GetName(),
			n.GetName(), nodeStatus(n), serverText(n), host, vms, vcpus, memory, output.Age(n.GetCreateTime()),
			n.GetUid(), st.GetAddress(), disk, HypervisorsText(st.GetHypervisors()), output.Labels(n.GetLabels()), st.GetVersion(),
		)
		if why := st.GetVoteMessage(); why != "" {
			t.Notes = append(t.Notes, why)
		}
	}
	return t
}

func serverText(n *blixardv1.Node) string {
	switch st := n.GetStatus(); {
	case !st.GetServer():
		return "no"
	case st.GetVoter():
		return "voter"
	case n.GetSpec().GetDemoted() && st.GetPhase() != blixardv1.NodePhase_NODE_PHASE_LEAVING:
		return "demoted"
	case st.GetPhase() == blixardv1.NodePhase_NODE_PHASE_LEAVING:
		return "leaving"
	}
	return "no vote"
}

func nodeStatus(n *blixardv1.Node) string {
	st := n.GetStatus()
	s := []string{output.CamelCase(st.GetPhase().String(), "NODE_PHASE_")}
	if r := st.GetReason(); r != "" {
		s = append(s, r)
	}
	switch {
	case st.GetDrain().GetDone():
		s = append(s, "Drained")
	case n.GetSpec().GetDrain() != nil:
		s = append(s, "Draining")
	case n.GetSpec().GetCordoned() && vocab.NodeReasonOf(st) != vocab.NodeRemoved:
		s = append(s, "Cordoned")
	}
	return strings.Join(s, ",")
}

// HypervisorsText returns a node's hypervisors, for a table.
func HypervisorsText(list []*blixardv1.NodeHypervisor) string {
	var s []string
	for _, h := range list {
		name := output.KebabCase(h.GetHypervisor().String(), "HYPERVISOR_")
		if h.GetKvm() {
			name += "+kvm"
		}
		s = append(s, name)
	}
	return strings.Join(s, ",")
}
