package host

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RestoreCmd is 'blixard cluster restore'.
type RestoreCmd struct {
	File     string `arg:"" help:"File written by 'blixard cluster backup'." predictor:"file"`
	HostsOff bool   `help:"Confirm that no VM of the old cluster runs on any machine, so that VMs start without waiting."`
}

func (*RestoreCmd) LocalNode() session.Demand {
	return session.Demand{Policy: session.StartAlways, NoInit: true}
}

func (c *RestoreCmd) Run(s *session.Session) error {
	f, err := os.Open(c.File)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot read the backup",
			Why:  err.Error(),
			Next: "use a file written by 'blixard cluster backup'",
		}
	}
	defer f.Close()
	header, err := backupfile.VerifyCluster(f)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot restore " + c.File,
			Why:  err.Error(),
			Next: "use a complete file written by 'blixard cluster backup'",
		}
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if err := c.confirmRestore(s.Terminal, header); err != nil {
		return err
	}
	stream, err := s.API.Cluster.RestoreCluster(s.Context())
	if err != nil {
		return err
	}
	buf := make([]byte, 256<<10)
	for {
		n, err := f.Read(buf)
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		if stream.Send(&blixardv1.RestoreClusterRequest{HostsOff: c.HostsOff, Data: buf[:n]}) != nil {
			break // CloseAndReceive returns the cause
		}
	}
	m, err := stream.CloseAndReceive()
	if err != nil {
		return err
	}
	defer warnOfUnreadable(s.Err, m.GetUnreadableSecretCount(), m.GetUnreadableHostKeyCount())
	if s.Format.IsData() {
		return s.PrintData(m)
	}
	fmt.Fprintf(s.Out, "Cluster %s starts generation %d with this node and %s.\n",
		m.GetCluster().GetId(), m.GetCluster().GetGeneration(), output.Count(int(m.GetVmCount()), "VM"))
	if m.GetWait().AsDuration() > 0 {
		fmt.Fprintf(s.Out, "These VMs may still run on other machines, so they start in %s at the earliest. New VMs start at once.\n"+
			"If all machines of the old cluster are off, 'blixard cluster confirm-off' ends the wait.\n",
			m.GetWait().AsDuration().Round(time.Second))
	}
	printRestoredAccess(s)
	fmt.Fprintf(s.Out, "On each surviving node of the old cluster:\n  blixard cluster rejoin %s\nfor each new one:\n  blixard node invite\n"+
		"and for each lost machine:\n  blixard cluster remove --lost NODE\n", ownAddress(m.GetCluster()))
	return nil
}

// printRestoredAccess names the users and tokens of a restored cluster, because a revocation after the backup is lost.
func printRestoredAccess(s *session.Session) {
	users, usersErr := s.API.Access.ListUsers(s.Context(), &blixardv1.ListUsersRequest{})
	tokens, tokensErr := s.API.Access.ListTokens(s.Context(), &blixardv1.ListTokensRequest{})
	var names []string
	for _, u := range users.GetUsers() {
		if !strings.HasPrefix(u.Name, "local/") {
			names = append(names, fmt.Sprintf("user %s (%s)", u.Name, cluster.RoleText(u.Role)))
		}
	}
	for _, t := range tokens.GetTokens() {
		names = append(names, fmt.Sprintf("token %s (%s)", t.Name, cluster.RoleText(t.Role)))
	}
	if usersErr != nil || tokensErr != nil {
		names = []string{"all users and tokens of the backup"}
	}
	if len(names) > 0 {
		fmt.Fprintf(s.Out, "These have access again, even if it was revoked after the backup: %s.\n"+
			"Check them with 'blixard user list' and 'blixard token list'.\n", strings.Join(names, ", "))
	}
}

// confirmRestore has the user confirm the assumptions that make a restore safe.
func (c *RestoreCmd) confirmRestore(t *output.Terminal, h *blixardv1.ClusterBackup) error {
	if !t.CanConfirm() {
		why := "(1) no server of the old cluster will run again: otherwise, old hosts continue to run VMs that also start here; " +
			"(2) its settings for leases were not raised after the backup; " +
			"(3) from the backup on, it never had only one host, where VMs need no lease. " +
			"If no VM of it is running on any machine, --hosts-off replaces (2) and (3)"
		if c.HostsOff {
			why = "(1) no server of the old cluster will run again: otherwise, old hosts continue to run VMs that also start here; " +
				"(2) no VM of the old cluster is running on any machine: " +
				"such a VM would run twice (restart the daemon there, and then 'pgrep blixard-shim' must find nothing)"
		}
		return &failure.Failure{Code: failure.ExitUsage, What: "a restore needs a confirmation", Why: why,
			Next: "check all of this, then confirm it with -y"}
	}
	fmt.Fprintf(t.Err, "%s contains cluster %s, generation %d: %s, written %s.\n"+
		"Later changes are lost. You confirm that no server of that cluster will run again",
		c.File, h.GetClusterId(), h.GetGeneration(), cluster.DescribeContents(h), h.GetCreateTime().AsTime().Local().Format(time.DateTime))
	if c.HostsOff {
		fmt.Fprint(t.Err, ",\nand with --hosts-off that no VM of it is running on any machine. Such a VM would run twice.\n"+
			"On each machine that is on, restart the daemon, which may still start a VM. Then 'pgrep blixard-shim' must find nothing")
	} else {
		fmt.Fprint(t.Err, ",\nthat its settings for leases were not raised after the backup,\n"+
			"and that from the backup on it never had only one host, where VMs need no lease")
	}
	fmt.Fprintln(t.Err, ".")
	return t.Confirm("Restore it?")
}

// ownAddress returns where other nodes reach the node that has answered.
func ownAddress(c *blixardv1.Cluster) string {
	for _, n := range c.GetStatus().GetNodes() {
		if n.GetName() == c.GetStatus().GetNode() && n.GetStatus().GetAddress() != "" {
			return n.GetStatus().GetAddress()
		}
	}
	return "ADDRESS"
}

func warnOfUnreadable(w io.Writer, secrets, hostKeys uint32) {
	if secrets+hostKeys == 0 {
		return
	}
	fmt.Fprintln(w, "Warning: this server lacks the secrets.key of the backup, and can't decrypt these:")
	if secrets > 0 {
		fmt.Fprintf(w, "  secrets: %d. Their VMs don't start, unless 'blixard secret create --replace NAME FILE' stores the values again.\n", secrets)
	}
	if hostKeys > 0 {
		fmt.Fprintf(w, "  SSH host keys: %d. Their VMs start only on their last hosts, or after 'blixard vm key --replace NAME'.\n", hostKeys)
	}
	fmt.Fprintln(w, "Append the lines of the saved secrets.key to that file in this node's data directory, or let a surviving server rejoin.")
}

// RejoinCmd is 'blixard cluster rejoin'.
type RejoinCmd struct {
	To string `arg:"" name:"server" help:"Address (HOST:PORT) of any server of the restored cluster."`
	CA string `name:"ca-fingerprint" placeholder:"FINGERPRINT" help:"Trust the CA with this fingerprint, from 'blixard cluster ca fingerprint' on a server."`
}

func (*RejoinCmd) LocalNode() session.Demand {
	return session.Demand{Policy: session.StartIfExists, NoInit: true}
}

func (c *RejoinCmd) Run(s *session.Session) error {
	before, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Brief: true})
	if err != nil && !local.IsBehind(err) {
		return err
	}
	r, err := s.API.Cluster.RejoinCluster(s.Context(), &blixardv1.RejoinClusterRequest{Server: c.To, CaFingerprint: c.CA})
	if err != nil {
		return err
	}
	if err := awaitMember(s, r, false); err != nil { // a host may get its lease only after a wait
		return err
	}
	if s.Format.IsData() {
		return s.PrintData(r)
	}
	name := r.GetStatus().GetNode()
	fmt.Fprintf(s.Out, "Rejoined cluster %s, generation %d, as %s.\n", r.GetId(), r.GetGeneration(), name)
	if before != nil && name != before.GetStatus().GetNode() {
		fmt.Fprintf(s.Out, "The node is now called %s. Start it with --name %s from now on.\n", name, name)
	}
	return nil
}
