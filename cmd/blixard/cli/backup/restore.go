package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// choice has the arguments with which restore and verify choose their backups.
type choice struct {
	What string   `arg:"" name:"name" help:"Project, VM or volume, also a deleted one. Write project/NAME, vm/NAME or volume/NAME if several have the name." predictor:"vm"`
	At   []string `placeholder:"WHEN" sep:"none" help:"Use the last backup up to a time ('2026-05-01 14:30'), an age (8h, 3d) or the end of a day (yesterday, 2026-05-01), or an id from 'blixard backup list' (default: the newest). Repeatable with ids."`
	Node string   `placeholder:"NODE" help:"Host for the data, unless their VM is on another one (default: any with enough space)." predictor:"node"`
	cmdclient.ReuseFlag
}

const restoreKindPrefix = "RESTORE_KIND_"

func (c choice) request(cli *cmdclient.Client) (*blixardv1.RestoreBackupRequest, error) {
	if cli.Flags.RequestID != "" {
		return nil, failure.Usagef("--request-id can't be used, because a restore has several requests")
	}

	// Any other name with a slash is VM/DISK.
	req := &blixardv1.RestoreBackupRequest{Name: c.What, Node: c.Node, ReuseOriginals: c.Originals()}
	prefix, name, hasSlash := strings.Cut(c.What, "/")
	if kind := blixardv1.RestoreKind_value[restoreKindPrefix+strings.ToUpper(prefix)]; hasSlash && kind != 0 {
		req.Kind = blixardv1.RestoreKind(kind)
		req.Name = name
	}

	for _, at := range c.At {
		latest, id, err := ParseAt(at, time.Now())
		switch {
		case err != nil:
			return nil, err
		case id != "":
			req.BackupIds = append(req.BackupIds, id)
		case len(c.At) > 1:
			return nil, failure.Usagef("--at %q: only the ids of backups can be combined", at)
		case !latest.IsZero():
			req.Time = timestamppb.New(latest)
		}
	}
	return req, nil
}

type restoreCmd struct {
	Choice choice `embed:""`
	Name   string `placeholder:"NAME" help:"Restore beside the original, under this name. Such VMs stay stopped."`
	To     string `placeholder:"DIRECTORY" help:"Only copy the files of a share into this new or empty directory on this machine."`
	Share  string `placeholder:"PATH" help:"With --to: the path of the share on its host (default: the only share)."`
	DryRun bool   `help:"Show the plan, and change nothing."`
}

// Help returns the details for --help.
func (*restoreCmd) Help() string {
	return `The data are first copied to new disks, while the VMs keep running. The VMs are then stopped, get these disks and the specs of their backups, and start again. The replaced data stay as orphaned disks. A share that the VM still has is replaced in the same way, and its present directory stays beside it.

Examples:
  blixard backup restore db --at yesterday
  blixard backup restore volume/uploads --name old-uploads    # for single files, with 'blixard run -v'
  blixard backup restore db/data --name old-data              # the same for the disk data of the VM db
  blixard backup restore db --share ./data --to old-data      # the files of a share`
}

func (c *restoreCmd) Run(cli *cmdclient.Client) error {
	req, err := c.Choice.request(cli)
	if err != nil {
		return err
	}
	if err := cli.Require(access.Administer); err != nil {
		return err
	}
	if c.To != "" {
		return c.restoreShare(cli, req)
	}
	if c.Share != "" {
		return failure.Usagef("--share requires --to")
	}
	req.NewName = c.Name

	if c.DryRun {
		req.ValidateOnly = true
		plan, err := callRestore(cli, req, printPlan)
		if err != nil {
			return err
		}
		fmt.Fprintln(cli.Err, dryRunNote)
		return printData(cli, plan)
	}

	showPlan := printPlan
	if cli.IsInteractive() && !cli.Yes {
		if err := confirmPlan(cli, req); err != nil {
			return err
		}
		showPlan = hidePlan
	}
	return restore(cli, req, func() (*blixardv1.RestorePlan, error) { return callRestore(cli, req, showPlan) })
}

const dryRunNote = "This is only the plan. Nothing was changed."

// A planPrinter shows the plan of a restore, before its progress.
type planPrinter func(*cmdclient.Client, *blixardv1.RestorePlan) error

// hidePlan is the planPrinter for a user who has seen the plan already.
func hidePlan(*cmdclient.Client, *blixardv1.RestorePlan) error { return nil }

// restore gives a request the lock of its project, lets send execute it, and waits for the VMs that it has started.
func restore(cli *cmdclient.Client, req *blixardv1.RestoreBackupRequest, send func() (*blixardv1.RestorePlan, error)) error {
	lock, err := lockFor(cli, req)
	if err != nil {
		return err
	}
	return restoreUnderLock(cli, lock, &req.Session, send)
}

// restoreUnderLock is restore with a known lock. It stores the id of its session for send.
func restoreUnderLock(cli *cmdclient.Client, lock string, session *uint64, send func() (*blixardv1.RestorePlan, error)) error {
	var plan *blixardv1.RestorePlan
	err := cli.WithLock(lock, func(_ context.Context, id uint64) (err error) {
		*session = id
		plan, err = send()
		return err
	})
	if err != nil {
		return explainInterruption(cli, plan, err)
	}
	return finishRestore(cli, plan)
}

// lockFor returns the lock of the project that a restore changes, or "". A deploy at the same time would report success
// for VMs that the restore has given another spec. Only the repository has the project of a deleted VM.
func lockFor(cli *cmdclient.Client, req *blixardv1.RestoreBackupRequest) (string, error) {
	if req.NewName != "" {
		return "", nil
	}

	cli.RenewTimeout(repositoryTimeout)
	list, err := cli.API.Backup.ListBackups(cli.Context(), &blixardv1.ListBackupsRequest{Name: req.Name})
	if err != nil {
		return "", err
	}
	for _, backup := range slices.Backward(list.Backups) {
		isNamesake := req.Kind == blixardv1.RestoreKind_RESTORE_KIND_PROJECT && backup.Project != req.Name
		if backup.Project != "" && !isNamesake {
			return rollout.Lock(backup.Project), nil
		}
	}
	return "", nil
}

// confirmPlan shows the plan of a request, and asks the user. The request then names the backups of that plan, because
// newer ones may be written meanwhile.
func confirmPlan(cli *cmdclient.Client, req *blixardv1.RestoreBackupRequest) error {
	req.ValidateOnly = true
	plan, err := callRestore(cli, req, printPlan)
	if err != nil {
		return err
	}

	req.ValidateOnly = false
	req.Kind = plan.Kind
	req.Time = nil
	req.BackupIds = nil
	for _, item := range plan.Items {
		req.BackupIds = append(req.BackupIds, item.BackupId)
	}
	return cli.Confirm("Restore?")
}

// callRestore sends a request, and shows its plan and its progress. The plan is also returned with a later error.
func callRestore(cli *cmdclient.Client, req *blixardv1.RestoreBackupRequest, showPlan planPrinter) (*blixardv1.RestorePlan, error) {
	call := func() (*restoreStream, error) { return cli.API.Restore.RestoreBackup(cli.Context(), req) }
	return followRestore(cli, "reading the repository", call, showPlan)
}

type restoreStream = connect.ServerStreamForClient[blixardv1.RestoreBackupResponse]

// followRestore is callRestore for any call. firstStep is shown until the plan arrives.
func followRestore(
	cli *cmdclient.Client, firstStep string, call func() (*restoreStream, error), showPlan planPrinter,
) (plan *blixardv1.RestorePlan, _ error) {
	resume := cli.SuspendTimeout()
	defer resume()
	line := cli.NewProgress()
	defer line.Clear()

	line.Set("%s", firstStep)
	stream, err := call()
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	var throttle output.Throttle
	for stream.Receive() {
		if received := stream.Msg().GetPlan(); received != nil {
			plan = received
			line.Clear()
			if len(plan.LeftOut) > 0 { // the repeated plan at the end
				continue
			}
			if err := showPlan(cli, plan); err != nil {
				return plan, err
			}
			continue
		}

		progress := stream.Msg().GetProgress()
		if line.IsVisible() {
			line.Set("%s", describeProgress(progress))
		} else if throttle.ShouldPrint(progress.GetStep(), time.Now()) {
			fmt.Fprintln(cli.Err, describeProgress(progress))
		}
	}
	return plan, stream.Err()
}

func describeProgress(progress *blixardv1.RestoreProgress) string {
	step := output.OneLine(progress.GetStep())
	if progress.GetTotalBytes() == 0 {
		return step
	}
	return fmt.Sprintf("%s: %s of %s", step, output.Bytes(progress.DoneBytes), output.Bytes(progress.TotalBytes))
}

// printPlan shows a plan to people. With a format for programs, it uses standard error.
func printPlan(cli *cmdclient.Client, plan *blixardv1.RestorePlan) error {
	const wide = false
	if cli.Format.IsTable() {
		return planTable(plan).Print(cli.Out, wide)
	}
	return planTable(plan).Print(cli.Err, wide)
}

// printData prints a plan in a format for programs, if the user has chosen one.
func printData(cli *cmdclient.Client, plan *blixardv1.RestorePlan) error {
	if cli.Format.IsTable() {
		return nil
	}
	return cli.Print(plan, planTable(plan))
}

func planTable(plan *blixardv1.RestorePlan) output.Table {
	table := output.Table{Head: []string{"KIND", "NAME", "BACKUP", "TIME", "AGE", "HOST", "WILL BE"}}
	for _, item := range plan.GetItems() {
		result := "created again"
		if item.Replaces {
			result = "replaced"
		} else if item.Name != item.OriginalName {
			result = "created as " + output.OneLine(item.Name)
		}

		name := output.OneLine(item.OriginalName)
		if item.Kind == blixardv1.RestoreKind_RESTORE_KIND_SHARE {
			name += " (" + output.Bytes(item.SizeBytes) + ")"
			if item.Node == "" && item.Name == item.OriginalName {
				result = "read"
			}
		}

		table.AddRow(item.Name,
			output.KebabCase(item.Kind.String(), restoreKindPrefix),
			name,
			fmt.Sprintf("%.8s", item.BackupId),
			output.Date(item.BackupTime),
			output.Age(item.BackupTime),
			item.Node,
			result,
		)
	}

	if vms := plan.GetRestartedVms(); len(vms) > 0 {
		table.Notes = append(table.Notes, "These VMs will restart with the restored data: "+strings.Join(vms, ", "))
	}
	if networks := plan.GetNetworks(); len(networks) > 0 {
		table.Notes = append(table.Notes, "New networks: "+strings.Join(networks, ", "))
	}
	for _, note := range plan.GetNotes() {
		table.Notes = append(table.Notes, output.OneLine(note))
	}
	for _, omission := range plan.GetOmissions() {
		table.Notes = append(table.Notes, "Warning: "+output.OneLine(omission.Message)+".")
	}
	return table
}

const keptAdvice = "the volumes that were read completely from a backup are kept for a day"

// explainInterruption returns the error for a restore that has ended without the server's verdict. plan is nil if it had not begun.
func explainInterruption(cli *cmdclient.Client, plan *blixardv1.RestorePlan, err error) error {
	hasVerdict := client.ErrorDetail(err) != nil && failure.AsFailure(err).Code == failure.ExitConflict
	if plan == nil || hasVerdict {
		return err
	}

	cause := failure.AsFailure(err)
	interrupted := &failure.Failure{
		Code: cause.Code,
		What: "the restore was interrupted; 'blixard events' shows whether it has replaced data (DataRestored), or deleted a VM that its plan names",
		Why:  cause.What,
		Next: "run the command again; " + keptAdvice,
	}
	if cli.CommandContext().Err() != nil {
		interrupted.Code = failure.ExitInterrupted
		interrupted.Why = ""
	}
	if vms := plan.RestartedVms; len(vms) > 0 {
		interrupted.Next = "run 'blixard start " + advice.Command(vms).String() + "' in case of a stop, and then the command again; " + keptAdvice
	}
	return interrupted
}

const privilegesAdvice = "a restore never creates devices, nor privileged programs in a share, because they would give a guest access to its host"

// finishRestore reports a complete restore, and waits for the VMs that it has started.
func finishRestore(cli *cmdclient.Client, plan *blixardv1.RestorePlan) error {
	started := slices.Clone(plan.GetRestartedVms())
	var stopped []string
	hasOrphans := false
	for _, item := range plan.GetItems() {
		hasOrphans = hasOrphans || (item.Replaces && item.Node != "" && item.KeptPath == "")
		switch {
		case item.Kind != blixardv1.RestoreKind_RESTORE_KIND_VM:
		case !item.Starts:
			stopped = append(stopped, item.Name)
		case !item.Replaces:
			started = append(started, item.Name)
		}
	}

	omissions := cli.NewOmissions()
	omissions.AddList(plan.GetLeftOut())
	incomplete := cmp.Or(checkNothingOmitted("the restore is incomplete", plan), omissions.Err(privilegesAdvice))

	fmt.Fprintln(cli.Err, "Restored.")
	for _, item := range plan.GetItems() {
		if item.KeptPath != "" {
			fmt.Fprintf(cli.Err, "The earlier files of the share are kept in %s on %s.\n", output.OneLine(item.KeptPath), item.Node)
		}
	}
	if hasOrphans {
		fmt.Fprintln(cli.Err, "The data from before the restore are kept too: 'blixard disk list --orphaned' shows them.")
	}
	if len(stopped) > 0 && len(plan.GetOmissions()) > 0 { // a start may have to wait for the data that are left out
		fmt.Fprintln(cli.Err, "These VMs stay stopped: "+output.OneLine(strings.Join(stopped, ", ")))
	} else if len(stopped) > 0 {
		fmt.Fprintln(cli.Err, "These VMs stay stopped until you start them: blixard start "+advice.Command(stopped).String())
	}
	if err := printData(cli, plan); err != nil {
		return err
	}

	if !cli.Flags.Wait {
		return incomplete
	}
	for _, name := range started {
		vm, err := cli.GetVM(name)
		if err != nil {
			return err
		}
		if _, err := cli.AwaitVM("start", vm, cmdclient.VMStarted); err != nil {
			return err
		}
	}
	return incomplete
}
