package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/ctxtime"
)

type removeCmd struct {
	Name  string `arg:"" help:"Name of the node." predictor:"node"`
	Lost  bool   `help:"Remove a node that does not respond and will not return. Data that only it has is lost."`
	Evict bool   `help:"Remove a node as lost even if it responds. For a server, also replace the CA and secrets.key."`
	CA    string `name:"ca" placeholder:"FILE" help:"With --evict: PEM file with your next CA and its key (default: a new CA)." predictor:"file"`
	Off   bool   `help:"With --lost: confirm that the machine is off, so that VMs without data restart elsewhere at once."`

	hasKeys bool // the evicted node is or was a server
}

func (c *removeCmd) Run(cli *cmdclient.Client) error {
	if c.Evict {
		c.Lost = true
		return c.evict(cli)
	}
	if c.CA != "" {
		return failure.Usagef("--ca needs --evict")
	}
	return c.remove(cli)
}

func (c *removeCmd) remove(cli *cmdclient.Client) error {
	request, err := c.confirmRemoval(cli)
	if err != nil {
		return err
	}
	return c.sendRemoval(cli, request)
}

// confirmRemoval asks the user, and returns the request for the confirmed node.
func (c *removeCmd) confirmRemoval(cli *cmdclient.Client) (*blixardv1.RemoveNodeRequest, error) {
	request := &blixardv1.RemoveNodeRequest{Name: c.Name, Lost: c.Lost, Off: c.Off, Evict: c.Evict}
	if c.Off && !c.Lost { // the cluster refuses this, so there is nothing to confirm
		return request, nil
	}

	if c.Lost {
		confirmed, err := c.confirmLost(cli)
		if err != nil {
			return nil, err
		}
		request.Uid = confirmed.GetUid()
		request.UnreachableSince = confirmed.GetStatus().GetUnreachableSince()
	} else if err := c.confirmLeaving(cli); err != nil {
		return nil, err
	}
	return request, nil
}

// sendRemoval removes the node, and prints the result.
func (c *removeCmd) sendRemoval(cli *cmdclient.Client, request *blixardv1.RemoveNodeRequest) error {
	return cli.RunChange(func(id string) error {
		request.RequestId = id
		node, err := cli.API.Cluster.RemoveNode(cli.Context(), request)
		if err != nil {
			return err
		}
		if cli.Flags.Wait {
			if err := awaitRemoved(cli, node); err != nil {
				return err
			}
		}

		switch {
		case c.hasKeys: // the wait for the new CA follows
		case c.Evict: // the other hosts must close their tunnels to the node
			awaitFilters(cli)
		case c.Lost: // the key and the tokens of the node are revoked
			awaitRevocation(cli)
		}
		if err := c.printResult(cli, node); err != nil {
			return err
		}

		// Nothing may delay or prevent the replacement of keys that an evicted server has.
		if cli.Flags.Wait && c.Off && !c.hasKeys {
			return awaitReleased(cli, node)
		}
		return nil
	})
}

// awaitReleased waits until the VMs of a node that was removed with --off are released.
func awaitReleased(cli *cmdclient.Client, removed *blixardv1.Node) error {
	_, err := awaitOff(cli, removed)
	if connect.CodeOf(err) == connect.CodeUnauthenticated {
		fmt.Fprintf(cli.Err, "The removal has revoked your access, so this command can't wait for the VMs of %[1]s.\n"+
			"They are released when 'blixard node list' no longer shows %[1]s.\n", removed.GetName())
		return nil
	}
	return err
}

// confirmLeaving asks before a node is removed without --lost.
func (c *removeCmd) confirmLeaving(cli *cmdclient.Client) error {
	if err := printTokensOf(cli, c.Name, "stay valid after the removal; 'blixard token revoke ID' revokes one"); err != nil {
		return err
	}
	return cli.Confirm(fmt.Sprintf("Remove node %s from the cluster?", c.Name))
}

func (c *removeCmd) printResult(cli *cmdclient.Client, node *blixardv1.Node) error {
	if !cli.Flags.Wait || !cli.Format.IsTable() {
		return cli.Print(node, nodeTable(node))
	}

	fmt.Fprintf(cli.Out, "Node %s is removed\n", c.Name)
	if vms := node.GetStatus().GetVmCount(); vms > 0 && !c.Off {
		fmt.Fprintf(cli.Out, "%d of its VMs may still run on its machine, and are shown on %s until they have ended.\n"+
			"If the machine is off: blixard node confirm-off %s\n", vms, node.GetName(), node.GetName())
	}
	return nil
}

// printTokensOf lists the tokens and invitations that were created on a node, and what its removal does to them.
func printTokensOf(cli *cmdclient.Client, node, outcome string) error {
	all, err := cli.API.Access.ListTokens(cli.Context(), &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}

	var tokens []*blixardv1.Token
	for _, token := range all.Tokens {
		if resource.IsTokenOfNode(token, node) {
			tokens = append(tokens, token)
		}
	}

	if len(tokens) > 0 {
		fmt.Fprintf(cli.Err, "These tokens were created on %s. They %s:\n", node, outcome)
	}
	for _, token := range tokens {
		fmt.Fprintf(cli.Err, "  %d  %s  %s\n", token.Id, output.KebabCase(token.Kind.String(), "TOKEN_KIND_"), tokenNameText(token))
	}
	return nil
}

// awaitRemoved waits until a leaving server no longer votes, so that its machine can be switched
// off. The removal of a host is complete at once.
func awaitRemoved(cli *cmdclient.Client, removed *blixardv1.Node) error {
	progress := cli.NewProgress()
	defer progress.Clear()

	start := time.Now()
	for !hasLeft(cli, removed) {
		progress.Set("remove %s: the node leaves the group of servers (%ds)", removed.GetName(), secondsSince(start))
		if !ctxtime.Sleep(cli.Context(), pollInterval) {
			return unfinishedChange(cli, "remove "+removed.GetName(), "a majority of the servers must agree to the removal")
		}
	}
	return nil
}

// hasLeft reports whether a removed node is certainly not a server any more.
func hasLeft(cli *cmdclient.Client, removed *blixardv1.Node) bool {
	isThatServer := func(node *blixardv1.Node) bool {
		return node.GetUid() == removed.GetUid() && node.GetStatus().GetServer()
	}

	current, err := pollNode(cli, removed.GetName())
	switch {
	case err == nil:
		return !isThatServer(current)
	case connect.CodeOf(err) == connect.CodeNotFound:
		return true
	case connect.CodeOf(err) == connect.CodeUnauthenticated: // the removal has revoked the caller
		return true
	}

	// The call fails if it goes to the removed server, which no longer follows the cluster.
	cluster, err := getCluster(cli)
	if err != nil {
		return false
	}
	hasSeenRemoval := cluster.GetRevision() >= removed.GetRevision()
	return hasSeenRemoval && !slices.ContainsFunc(cluster.GetStatus().GetNodes(), isThatServer)
}

// confirmLost waits until the node has stopped responding, shows the consequences of --lost, and
// asks for a confirmation.
func (c *removeCmd) confirmLost(cli *cmdclient.Client) (*blixardv1.Node, error) {
	if !cli.CanConfirm() {
		return nil, c.refuseWithoutConfirmation()
	}

	// An eviction also removes a node that responds, but then its machine can't be confirmed as off.
	mayRespond := c.Evict && !c.Off
	shouldWait := cli.Flags.Wait && !mayRespond
	node, err := awaitUnreachable(cli, c.Name, shouldWait)
	if err != nil {
		return nil, err
	}

	// The cluster would remove such a node, but not accept that its machine is off.
	if c.Off && vocab.NodeReasonOf(node.GetStatus()) == vocab.NodeNoLease {
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: "--off: a machine responds as " + c.Name,
			Why:  output.OneLine(node.GetStatus().GetMessage()),
			Next: "switch that machine off and repeat the command, or leave out --off",
		}
	}

	if err := c.printConsequences(cli, node); err != nil {
		return nil, err
	}

	if !c.Off {
		return node, cli.Confirm(fmt.Sprintf("Remove %s as lost?", c.Name))
	}
	warnOff(cli.Terminal, c.Name)
	return node, cli.Confirm(fmt.Sprintf("Confirm that the machine of %s is off, and remove the node?", c.Name))
}

func (c *removeCmd) refuseWithoutConfirmation() error {
	flag := "--lost"
	if c.Evict {
		flag = "--evict"
	}
	allFlags := flag
	if c.Off {
		allFlags += " --off"
	}

	return &failure.Failure{
		Code: failure.ExitUsage,
		What: flag + " needs a confirmation",
		Why:  "the node can never return, and data that only its disks have are lost",
		Next: "blixard node remove " + allFlags + " -y " + c.Name + " confirms it in a script",
	}
}

// printConsequences prints what a removal as lost does to a node, its data, its VMs, and the keys and tokens that it has.
func (c *removeCmd) printConsequences(cli *cmdclient.Client, node *blixardv1.Node) error {
	vms, err := vmsOn(cli, node.GetName(), freshRead)
	if err != nil {
		return err
	}
	volumes, err := cli.ListVolumes(freshRead)
	if err != nil {
		return err
	}
	snapshots, err := cli.ListSnapshots("", freshRead)
	if err != nil {
		return err
	}

	fmt.Fprintf(cli.Err, "Node %s (%s) leaves the cluster, and can only return as a new node. Another machine can take its name.\nData that only its disks have are lost.\n",
		c.Name, output.OneLine(node.GetStatus().GetAddress()))
	if names := volumesOnlyOn(node.GetName(), volumes.GetVolumes()); len(names) > 0 {
		fmt.Fprintf(cli.Err, "Volumes without an in-sync copy elsewhere: %s\n", strings.Join(names, " "))
	}
	if names := readySnapshotsOn(node.GetName(), snapshots.GetSnapshots()); len(names) > 0 {
		fmt.Fprintf(cli.Err, "Snapshots that are lost: %s\n", strings.Join(names, " "))
	}
	if len(vms) > 0 {
		fmt.Fprintf(cli.Err, "VMs placed there: %s\n", strings.Join(vms, " "))
		if !c.Off {
			fmt.Fprint(cli.Err, "They start elsewhere when their leases have expired, or at once with --off, if the machine is off.\n")
		}
		fmt.Fprint(cli.Err, "VMs that stay on their host (on_host_loss: wait) remain stopped.\n")
	}

	if !c.hasKeys {
		if c.Evict {
			fmt.Fprintf(cli.Err, "Each invitation with names is revoked, because %s may have it.\n", c.Name)
		}
		return printTokensOf(cli, c.Name, "are revoked, with all tokens that were created with them")
	}
	fmt.Fprintf(cli.Err, "%s is a server, or may have been one. The CA and secrets.key are replaced, all tokens are revoked,\n"+
		"and each other user must trust the new CA.\n", c.Name)
	return nil
}

// volumesOnlyOn returns the names of the volumes on a host that have no in-sync copy on another one.
func volumesOnlyOn(host string, volumes []*blixardv1.Volume) (names []string) {
	isInSyncOnHost := func(c *blixardv1.VolumeCopy) bool { return c.InSync && c.Node == host }
	isInSyncElsewhere := func(c *blixardv1.VolumeCopy) bool { return c.InSync && c.Node != host }
	for _, volume := range volumes {
		status := volume.GetStatus()
		isOnHost := status.GetNode() == host || slices.ContainsFunc(status.GetReplication().GetCopies(), isInSyncOnHost)
		if !isOnHost || status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
			continue
		}
		if !slices.ContainsFunc(status.GetReplication().GetCopies(), isInSyncElsewhere) {
			names = append(names, volume.Name)
		}
	}
	return names
}

// readySnapshotsOn returns the names of the usable snapshots whose files are on a host.
func readySnapshotsOn(host string, snapshots []*blixardv1.Snapshot) (names []string) {
	for _, snapshot := range snapshots {
		status := snapshot.GetStatus()
		if status.GetNode() == host && status.GetPhase() == blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY {
			names = append(names, snapshot.Name)
		}
	}
	return names
}

// warnOff prints the risk of confirming that a machine is off.
func warnOff(t *output.Terminal, name string) {
	fmt.Fprintf(t.Err, "You confirm that the machine of %s is off, or was switched off or rebooted since it last responded.\n"+
		"If it was not, VMs that still run there run twice.\n", name)
}

// awaitUnreachable returns a node once it no longer responds. A machine that was just switched off
// counts as responding for a few seconds. A node that still responds after that is returned too, and
// the server rejects the caller's request.
func awaitUnreachable(cli *cmdclient.Client, name string, wait bool) (*blixardv1.Node, error) {
	settings, err := getSettings(cli)
	if err != nil {
		return nil, err
	}

	// A host is suspect after three renewals, or after 9 s if it has announced a restart. An election may come first.
	maxWait := max(4*settings.GetRenew().AsDuration(), 12*time.Second)

	progress := cli.NewProgress()
	defer progress.Clear()
	start := time.Now()
	for {
		node, err := getNode(cli, name)
		if err != nil {
			return nil, err
		}

		phase := node.GetStatus().GetPhase()
		if phase == blixardv1.NodePhase_NODE_PHASE_UNREACHABLE || phase == blixardv1.NodePhase_NODE_PHASE_LOST {
			return node, nil
		}
		if !wait || time.Since(start) > maxWait {
			return node, nil
		}

		progress.Set("%s responded a few seconds ago: waiting until it stops responding (%ds)", name, secondsSince(start))
		if !ctxtime.Sleep(cli.Context(), 200*time.Millisecond) {
			return nil, cli.Context().Err()
		}
	}
}
