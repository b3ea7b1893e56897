package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/cli/backup"
	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backup/sheet"
)

// RestoreCmd is 'blixard cluster restore'.
type RestoreCmd struct {
	File     string `arg:"" optional:"" help:"Recovery sheet, or file of 'blixard cluster save-state' (default: continue the last restore)." predictor:"file"`
	OwnState bool   `help:"Restore from the state of this server, which has lost its quorum."`

	At         string `placeholder:"TIME" help:"With a sheet, use the last backups up to this time, such as yesterday."`
	Generation uint64 `placeholder:"N" help:"With a sheet, use this generation of a cluster that was restored before."`
	StateOnly  bool   `help:"With a sheet, restore only the state, so that surviving hosts can rejoin."`
	Trial      bool   `help:"With a sheet, only try the restore on a spare machine, in isolation. The real cluster keeps running."`
}

func (c *RestoreCmd) LocalNode() cmdclient.Demand {
	if c.File == "" {
		return cmdclient.Demand{Policy: cmdclient.StartIfExists, NoInit: true}
	}
	return cmdclient.Demand{Policy: cmdclient.StartAlways, NoInit: true}
}

func (c *RestoreCmd) Run(cli *cmdclient.Client) error {
	if c.File != "" && c.OwnState {
		return failure.Usagef("use either a file or --own-state")
	}

	if text := readSheet(c.File); text != "" {
		return c.restoreSheet(cli, text)
	}
	if c.Trial {
		return failure.Usagef("--trial needs a readable recovery sheet")
	}
	if c.At != "" || c.Generation != 0 || c.StateOnly {
		return failure.Usagef("--at, --generation and --state-only need a readable recovery sheet")
	}

	present, err := getSettledCluster(cli.Context(), cli.API.Cluster)
	mayReplace := c.File != "" && apierr.IsBehind(err)
	if err != nil && !mayReplace {
		return err
	}

	switch {
	case c.File != "":
		err = c.restoreFile(cli, present)
	case c.OwnState:
		err = restoreOwnState(cli, present)
	case !wasRestored(present):
		err = &failure.Failure{
			Code: failure.ExitUsage,
			What: "this node has no restore to continue",
			Next: "name a recovery sheet or a backup file, or use --own-state on a surviving server",
		}
	}
	if err != nil {
		return err
	}
	return cluster.ContinueRestore(cli)
}

// getSettledCluster returns the cluster, with a quorum only if that has just confirmed a read. A server still reports
// one for a moment after the other servers have stopped, which is the step before a restore.
func getSettledCluster(ctx context.Context, api blixardv1connect.ClusterServiceClient) (*blixardv1.Cluster, error) {
	const readTimeout = 5 * time.Second

	for {
		present, err := api.GetCluster(ctx, &blixardv1.GetClusterRequest{Brief: true})
		if err != nil || !present.GetStatus().GetQuorum() {
			return present, err
		}

		// Any answer will do, also that the cluster was never restored.
		readCtx, cancel := context.WithTimeout(ctx, readTimeout)
		_, err = api.GetRestore(readCtx, &blixardv1.GetRestoreRequest{})
		cancel()
		if code := connect.CodeOf(err); code != connect.CodeUnavailable && code != connect.CodeDeadlineExceeded {
			return present, nil
		}
	}
}

// readSheet returns the text of a recovery sheet, or "" for any other file. restoreFile reports one that can't be read.
func readSheet(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, sheet.MaxBytes+1))
	if err != nil || !sheet.Is(text) {
		return ""
	}
	return strings.ToValidUTF8(string(text), "?") // a comment may have been added in another encoding
}

func (c *RestoreCmd) restoreSheet(cli *cmdclient.Client, text string) error {
	at, id, err := backup.ParseAt(c.At, time.Now())
	if err != nil {
		return err
	}
	if id != "" {
		return failure.Usagef("--at needs a time, because a cluster is restored from many backups")
	}

	req := &blixardv1.PlanRecoveryRequest{Sheet: text, Generation: c.Generation, StateOnly: c.StateOnly, Trial: c.Trial}
	if !at.IsZero() {
		req.BeforeTime = timestamppb.New(at)
	}
	return cluster.RestoreFromSheet(cli, req)
}

// wasRestored reports whether a restore has given a cluster a new generation. present may be nil.
func wasRestored(present *blixardv1.Cluster) bool { return present.GetGeneration() > 1 }

// unfinishedRestore returns the restore that the cluster can continue, or nil. present may be nil.
func unfinishedRestore(cli *cmdclient.Client, present *blixardv1.Cluster) (*blixardv1.Restore, error) {
	if !wasRestored(present) || !present.GetStatus().GetQuorum() {
		return nil, nil
	}

	restore, err := cluster.GetRestore(cli)
	if err != nil {
		return nil, err
	}
	if cluster.IsComplete(restore) {
		return nil, nil
	}
	return restore, nil
}

// restoreFile restores the file, unless an interrupted command has done that.
func (c *RestoreCmd) restoreFile(cli *cmdclient.Client, present *blixardv1.Cluster) error {
	f, err := os.Open(c.File)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot read the backup",
			Why:  err.Error(),
			Next: "use the recovery sheet, or a file written by 'blixard cluster save-state'",
		}
	}
	defer f.Close()

	header, err := backupfile.VerifyCluster(f)
	if err != nil {
		next := "use the recovery sheet, or a complete file written by 'blixard cluster save-state'"
		if errors.Is(err, core.ErrBehind) {
			next = "use a backup from before the upgrade, or install the newer version on this node"
		}
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot restore " + c.File, Why: err.Error(), Next: next}
	}

	begun, err := unfinishedRestore(cli, present)
	if err != nil {
		return err
	}
	isSameState := begun.GetBackupGeneration() == header.Generation && begun.GetBackupRevision() == header.Revision
	if isSameState && present.GetId() == header.ClusterId {
		fmt.Fprintf(cli.Err, "%s is restored already, so this command continues.\n", c.File)
		return nil
	}

	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("read the backup again: %w", err)
	}
	written := header.GetCreateTime().AsTime().Local().Format(time.DateTime)
	subject := fmt.Sprintf("%s, written %s,", c.File, written) // restoreState continues the sentence
	return restoreState(cli, subject, header, f)
}

// restoreOwnState restores the state of this server, unless an interrupted command has done that.
func restoreOwnState(cli *cmdclient.Client, present *blixardv1.Cluster) error {
	begun, err := unfinishedRestore(cli, present)
	switch {
	case err != nil:
		return err
	case begun != nil:
		return nil
	case present.Revision == 0:
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "this node is not a server of a cluster, so it has no state",
			Next: "run the command on a surviving server, or name a backup file",
		}
	case present.GetStatus().GetQuorum():
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the cluster has a quorum, and needs no restore",
			Next: "remove a lost server with 'blixard node remove --lost NODE'",
		}
	}

	var state bytes.Buffer
	if err := cluster.DownloadBackup(cli, staleRead, &state); err != nil {
		return err
	}
	header, err := backupfile.VerifyCluster(bytes.NewReader(state.Bytes()))
	if err != nil {
		return err
	}
	return restoreState(cli, "This server", header, &state)
}

// restoreState is the first step of a restore. source is the subject of a sentence.
func restoreState(cli *cmdclient.Client, source string, header *blixardv1.ClusterBackup, backup io.Reader) error {
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "a restore needs a confirmation",
			Why:  "it shuts down all guests, and discards each later change to the records of the cluster",
			Next: "repeat the command in a terminal, or with -y",
		}
	}

	fmt.Fprintf(cli.Err, "Step 1 of 4: restore the cluster's configuration\n%s has the configuration of %s (cluster %s).\n"+
		"Later changes to it are lost. The VMs on this machine shut down now, and all others before any VM starts again.\n",
		source, cluster.DescribeContents(header), header.ClusterId)
	if err := cli.Confirm("Restore this configuration?"); err != nil {
		return err
	}

	restored, err := uploadBackup(cli, backup)
	if err != nil {
		return err
	}
	if cli.Format.IsTable() {
		fmt.Fprintf(cli.Out, "Cluster %s continues with this node and %s.\n",
			restored.GetCluster().GetId(), output.Count(int(restored.VmCount), "VM"))
	}
	warnOfUnreadable(cli.Err, restored.UnreadableSecretCount, restored.UnreadableHostKeyCount)
	return nil
}

func uploadBackup(cli *cmdclient.Client, backup io.Reader) (*blixardv1.RestoreClusterResponse, error) {
	end := allowShutdown(cli)
	defer end()
	stream, err := cli.API.Cluster.RestoreCluster(cli.Context())
	if err != nil {
		return nil, err
	}

	const partBytes = 256 << 10
	buf := make([]byte, partBytes)
	for {
		n, err := backup.Read(buf)
		if err == io.EOF {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("read the backup: %w", err)
		}
		if err := stream.Send(&blixardv1.RestoreClusterRequest{Data: buf[:n]}); err != nil {
			break // CloseAndReceive returns the cause
		}
	}
	return stream.CloseAndReceive()
}

// allowShutdown gives the next call the time for the longest grace period of a guest. The result restores the usual limit.
func allowShutdown(cli *cmdclient.Client) (end func()) {
	usual := cli.TimeLimit()
	cli.RenewTimeout(usual + vmspec.MaxGraceMs*time.Millisecond)
	return func() { cli.RenewTimeout(usual) }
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

func (*RejoinCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartIfExists, NoInit: true}
}

func (c *RejoinCmd) Run(cli *cmdclient.Client) error {
	before, err := cli.API.Cluster.GetCluster(cli.Context(), &blixardv1.GetClusterRequest{Brief: true})
	if err != nil && !apierr.IsBehind(err) {
		return err
	}

	end := allowShutdown(cli)
	rejoined, err := cli.API.Cluster.RejoinCluster(cli.Context(), &blixardv1.RejoinClusterRequest{Server: c.To, CaFingerprint: c.CA})
	end()
	if err != nil {
		return err
	}
	if err := awaitMember(cli, rejoined, untilListed); err != nil {
		return err
	}

	if cli.Format.IsData() {
		return cli.PrintData(rejoined)
	}

	name := rejoined.GetStatus().GetNode()
	fmt.Fprintf(cli.Out, "Rejoined cluster %s as %s.\n", rejoined.GetId(), name)
	if before != nil && name != before.GetStatus().GetNode() {
		fmt.Fprintf(cli.Out, "The node is now called %s. Start it with --name %s from now on.\n", name, name)
	}
	return nil
}
