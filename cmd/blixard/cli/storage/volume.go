package storage

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// VolumeCmd is 'blixard volume'.
type VolumeCmd struct {
	Create  volumeCreateCmd  `cmd:"" names:"" help:"Create a volume, unless it exists."`
	Get     volumeGetCmd     `cmd:"" help:"Show a volume, its copies, and the VMs that use it."`
	List    volumeListCmd    `cmd:"" aliases:"ls" help:"List volumes, including orphaned volumes found on hosts."`
	Import  volumeImportCmd  `cmd:"" help:"Copy a directory, a tar archive or a volume of Docker into a volume."`
	Export  volumeExportCmd  `cmd:"" help:"Copy the files of a volume to a directory, a tar archive or a volume of Docker."`
	Update  volumeUpdateCmd  `cmd:"" help:"Change the size of a volume, its number of copies, or the schedule of its backups."`
	Recover volumeRecoverCmd `cmd:"" group:"After damage or a loss:" help:"Continue with an outdated copy of a volume. The writes that it lacks are lost."`
	Check   volumeCheckCmd   `cmd:"" group:"After damage or a loss:" help:"Check or repair the ext4 file system of a volume, or of a disk of a VM."`
	Verify  volumeVerifyCmd  `cmd:"" group:"After damage or a loss:" help:"Compare the copies of a volume. Fails if they differ."`
	Repair  volumeRepairCmd  `cmd:"" group:"After damage or a loss:" help:"Keep the version of one host where the copies of a volume differ."`
	Delete  volumeDeleteCmd  `cmd:"" help:"Delete volumes that no VM uses. 'blixard disk restore' brings back one that the trash has kept."`
	Prune   volumePruneCmd   `cmd:"" docker:"" help:"Delete the unnamed volumes that no VM uses."`
	Rm      volumeDeleteCmd  `cmd:"" hidden:"" docker:"" names:"" help:"Delete volumes that no VM uses, and their content."`
	Inspect volumeInspectCmd `cmd:"" docker:"" help:"Print volumes as JSON, with Docker's fields."`
}

type volumeCreateCmd struct {
	Name    string         `arg:"" optional:"" help:"Name of the volume (default: a random one)."`
	Size    *specfile.Size `placeholder:"SIZE" help:"Size, such as 10GiB (default: that of the volumes of 'blixard run')."`
	Node    string         `placeholder:"NODE" help:"Host that stores the volume (default: the host of its first VM)." predictor:"node"`
	Copies  *uint32        `placeholder:"N" help:"Number of hosts that keep the volume, 1 to 3 (default 1)."`
	Backup  *string        `placeholder:"WHEN" help:"Schedule of backups: off, default, hourly, 03:00, 'sun 03:00' or 'every 6h'."`
	Label   []string       `short:"l" sep:"none" placeholder:"KEY[=VALUE]" help:"Label of the volume. Repeatable."`
	Project string         `placeholder:"NAME" help:"Project that the volume belongs to. Only admins can then use it."`
}

func (c *volumeCreateCmd) Run(cli *cmdclient.Client) error {
	request, err := c.newRequest()
	if err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		request.RequestId = id
		volume, err := cli.API.Volume.CreateVolume(cli.Context(), request)
		if connect.CodeOf(err) == connect.CodeAlreadyExists && c.Name != "" {
			// If the existing volume can't be read, or is being deleted, the refusal is the result.
			old, _ := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name})
			if old != nil && old.GetStatus().GetPhase() != blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
				return c.showExisting(cli, request, old)
			}
		}
		if err != nil {
			return err
		}
		warnOfFileSystem(cli, volume, request.Spec.SizeBytes)
		return awaitCopiesAndShow(cli, "create", volume)
	})
}

// newRequest checks the flags, and returns the request without its id.
func (c *volumeCreateCmd) newRequest() (*blixardv1.CreateVolumeRequest, error) {
	spec := &blixardv1.VolumeSpec{SizeBytes: draft.NewVolumeBytes}
	draft.SetIfGiven(&spec.SizeBytes, (*uint64)(c.Size))
	if err := draft.CopiesFlag(&spec.Copies, "--copies", c.Copies); err != nil {
		return nil, err
	}
	if err := draft.BackupFlag(&spec.Backup, c.Backup); err != nil {
		return nil, err
	}

	request := &blixardv1.CreateVolumeRequest{Name: c.Name, Project: c.Project, Spec: spec, Node: c.Node}
	if request.Name == "" {
		request.Name = fmt.Sprintf("volume-%012x", rand.Uint64N(1<<48)) // 12 hexadecimal digits
	}
	request.Labels, request.Annotations = docker.ParseLabels(c.Label)
	return request, nil
}

// showExisting prints a volume that has the requested name, or returns an error if it differs from a flag.
func (c *volumeCreateCmd) showExisting(cli *cmdclient.Client, want *blixardv1.CreateVolumeRequest, old *blixardv1.Volume) error {
	refuse := func(why, next string) error {
		return &failure.Failure{Code: failure.ExitConflict, What: "the volume " + c.Name + " already exists", Why: why, Next: next}
	}
	const rename = "choose another name, or remove the flag"

	copyCount := cmp.Or(old.Spec.GetCopies(), 1)
	size := old.Spec.GetSizeBytes()
	host := old.Status.GetNode()
	switch {
	case c.Size != nil && want.Spec.SizeBytes != size:
		grow := "'blixard volume update " + c.Name + " --size SIZE' enlarges it"
		return refuse("--size differs from its size, "+output.Size(size), rename+"; "+grow)
	case c.Copies != nil && *c.Copies != copyCount:
		update := fmt.Sprintf("blixard volume update %s --copies %d", c.Name, *c.Copies)
		return refuse(fmt.Sprint("--copies differs from its copies, ", copyCount), update)
	case c.Backup != nil && want.Spec.Backup != old.Spec.GetBackup():
		update := advice.Blixard("volume", "update", c.Name, "--backup", *c.Backup).String()
		return refuse("--backup differs from its schedule, "+cmp.Or(old.Spec.GetBackup(), "default"), update)
	case c.Node != "" && c.Node != host:
		return refuse("--node differs from its host, "+cmp.Or(host, "which is not chosen yet"), rename)
	}

	hasSameLabels := maps.Equal(want.Labels, old.Labels) && maps.Equal(want.Annotations, old.Annotations)
	if len(c.Label) > 0 && !hasSameLabels {
		fmt.Fprintf(cli.Err, "Warning: the volume %s already exists, and keeps its labels.\n", c.Name)
	}
	return showVolume(cli, old)
}

type volumeUpdateCmd struct {
	Name   string         `arg:"" help:"Name of the volume." predictor:"volume"`
	Size   *specfile.Size `placeholder:"SIZE" help:"Larger size, such as 20GiB. A running VM sees it at its next start."`
	Copies *uint32        `placeholder:"N" help:"Number of hosts that keep the volume, 1 to 3."`
	Backup *string        `placeholder:"WHEN" help:"Schedule of backups: off, default, hourly, 03:00, 'sun 03:00' or 'every 6h'."`
}

func (c *volumeUpdateCmd) Run(cli *cmdclient.Client) error {
	if c.countChanges() != 1 {
		return failure.Usagef("use exactly one of --size, --copies and --backup")
	}
	if c.Size != nil {
		return c.grow(cli)
	}

	request := &blixardv1.UpdateVolumeRequest{Name: c.Name, Spec: &blixardv1.VolumeSpec{}}
	if err := draft.CopiesFlag(&request.Spec.Copies, "--copies", c.Copies); err != nil {
		return err
	}
	if err := draft.BackupFlag(&request.Spec.Backup, c.Backup); err != nil {
		return err
	}
	if c.Backup != nil {
		request.UpdateMask = []string{"spec.backup"} // the value may be empty
	}

	return cli.RunChange(func(id string) error {
		request.RequestId = id
		volume, err := cli.API.Volume.UpdateVolume(cli.Context(), request)
		if err != nil {
			return err
		}
		if c.Copies == nil {
			return showVolume(cli, volume)
		}
		return awaitCopiesAndShow(cli, "update", volume)
	})
}

// countChanges returns how many of the flags are given. One request changes only one field.
func (c *volumeUpdateCmd) countChanges() (count int) {
	for _, isGiven := range []bool{c.Size != nil, c.Copies != nil, c.Backup != nil} {
		if isGiven {
			count++
		}
	}
	return count
}

func (c *volumeUpdateCmd) grow(cli *cmdclient.Client) error {
	return cli.RunChange(func(id string) error {
		// The old size serves only for a warning, and the update reports each problem.
		old, _ := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name, Stale: true})
		r, err := cli.API.Volume.UpdateVolume(cli.Context(), &blixardv1.UpdateVolumeRequest{
			RequestId: id,
			Name:      c.Name,
			Spec:      &blixardv1.VolumeSpec{SizeBytes: uint64(*c.Size)},
		})
		if err != nil {
			return err
		}
		if old.GetStatus().GetNode() != "" { // otherwise, the volume will be created with its new size
			warnOfFileSystem(cli, r, old.Spec.GetSizeBytes())
		}
		return awaitAndShowVolume(cli, "update", r)
	})
}

type volumeRecoverCmd struct {
	Name string `arg:"" help:"Name of the volume." predictor:"volume"`
	From string `required:"" placeholder:"NODE" help:"Host whose copy the volume continues with." predictor:"node"`
}

// recoverTimeout is the default --timeout of a recovery: the longest long lease, plus a margin.
const recoverTimeout = 30 * time.Hour

func (c *volumeRecoverCmd) Run(cli *cmdclient.Client) error {
	before, err := cli.API.Volume.RecoverVolume(cli.Context(), &blixardv1.RecoverVolumeRequest{Name: c.Name, Node: c.From, ValidateOnly: true})
	if err != nil {
		return err
	}

	if !cli.Yes && !cli.IsInteractive() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "volume " + c.Name + " was not recovered",
			Why:  "the writes that the copy on " + c.From + " lacks would be lost",
			Next: fmt.Sprintf("to accept that, run 'blixard volume recover %s --from %s --yes'", c.Name, advice.Word(c.From)),
		}
	}
	question := fmt.Sprintf("Continue with the copy of volume %s on %s? The writes that it lacks are lost.", c.Name, c.From)
	if err := cli.Confirm(question); err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		request := &blixardv1.RecoverVolumeRequest{RequestId: id, Name: c.Name, Uid: before.Uid, Node: c.From}
		begun, err := cli.API.Volume.RecoverVolume(cli.Context(), request)
		if err != nil {
			return err
		}
		if !cli.Flags.Wait {
			return showVolume(cli, begun)
		}

		cli.ExtendTimeout(recoverTimeout)
		ended, err := volumeWait(cli, "recover", begun, c.isRecovered).Await(cli)
		if err != nil {
			return err
		}
		return showVolume(cli, ended)
	})
}

// isRecovered reports whether the chosen host has become the writer. It returns an error if the recovery
// has ended otherwise.
func (c *volumeRecoverCmd) isRecovered(volume *blixardv1.Volume) (bool, error) {
	status := volume.GetStatus()
	switch {
	case volume == nil:
		return volumeReady(nil) // which explains that the volume is gone
	case status.GetReplication().GetRecoverFrom() == c.From:
		return false, nil
	case status.GetNode() == c.From:
		return true, nil
	}
	return false, &failure.Failure{
		Code: failure.ExitConflict,
		What: fmt.Sprintf("volume %s was not recovered from %s", c.Name, c.From),
		Why:  "its copies have changed during the wait: " + vmview.CopiesText(status.Node, status.Replication),
		Next: "blixard volume get " + c.Name,
	}
}

// warnOfFileSystem names the lasting limits of a volume that has begun with at most firstBytes.
func warnOfFileSystem(cli *cmdclient.Client, volume *blixardv1.Volume, firstBytes uint64) {
	// A smaller volume gets a journal of 4 MiB. The next size of 16 MiB is nearly as fast as the largest.
	const largeJournalFrom = 128 << 20

	switch {
	case firstBytes < abi.MinFormattedBytes:
		fmt.Fprintf(cli.Err, "Warning: a volume that begins with less than %s gets no file system, so no container can mount %s. "+
			"For a container, create a larger volume.\n", output.Size(abi.MinFormattedBytes), volume.Name)
	case firstBytes < largeJournalFrom && volume.Spec.GetSizeBytes() >= largeJournalFrom:
		fmt.Fprintf(cli.Err, "Warning: the volume %s keeps its small journal, which slows work with many files. For a larger one, "+
			"copy the files to a new volume with 'blixard volume export' and 'blixard volume import'.\n", volume.Name)
	}
}

type volumeDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of volumes." predictor:"volume"`
	Force bool     `short:"f" help:"Ignore missing volumes."`
	cmdclient.PurgeFlag
}

func (c *volumeDeleteCmd) Run(cli *cmdclient.Client) error {
	object := "volume " + c.Names[0] + " and its content"
	if len(c.Names) > 1 {
		object = fmt.Sprintf("%d volumes and their content", len(c.Names))
	}
	return c.deleteVolumes(cli, c.DeletionQuestion(object), nil)
}

// deleteVolumes deletes volumes after a question, which may be empty. A name that is in uids must have that uid.
func (c *volumeDeleteCmd) deleteVolumes(cli *cmdclient.Client, question string, uids map[string]string) error {
	forecast, err := c.ConfirmDeletion(cli, question, &blixardv1.ForecastTrashRequest{Volumes: c.Names})
	if err != nil {
		return err
	}

	hasDeleted := false
	err = cli.ChangeAll(c.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		request := &blixardv1.DeleteVolumeRequest{RequestId: id, Name: name, Uid: uids[name], Purge: c.Purge}
		volume, err := cli.API.Volume.DeleteVolume(cli.Context(), request)
		if c.Force && connect.CodeOf(err) == connect.CodeNotFound {
			missing := output.Result{Message: &blixardv1.Volume{Name: name}, Text: "Volume " + name + " does not exist\n"}
			return cmdclient.Completed(missing), nil
		}
		if err != nil {
			return nil, err
		}

		isGone := func(current *blixardv1.Volume) (bool, error) { return current == nil, nil }
		wait := volumeWait(cli, "delete", volume, isGone)
		return wait.Change(func(complete bool) output.Result {
			hasDeleted = true
			if complete && cli.Format.IsTable() {
				return output.Result{Text: fmt.Sprintf("Volume %s is deleted\n", name)}
			}
			return output.Result{Message: volume, Table: volumeDetails(volume)}
		}), nil
	})

	if hasDeleted {
		cli.MentionTrash(forecast)
	}
	return err
}

type volumeGetCmd struct {
	Name  string `arg:"" help:"Name of the volume." predictor:"volume"`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *volumeGetCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name, Stale: c.Stale, Measure: true})
	if err != nil {
		return err
	}

	table := volumeDetails(r)
	if used := usedText(r); used != "" {
		table.Notes = append(table.Notes, "used: "+used)
	}
	table.Notes = append(table.Notes, damageNotes(c.Name, r)...)
	return cli.Print(r, table)
}

type volumeListCmd struct {
	Quiet  bool     `short:"q" help:"Print only the names."`
	Filter []string `short:"f" sep:"none" placeholder:"KEY=VALUE" help:"Only volumes with this name or label, or dangling=true. Repeatable."`
	Stale  bool     `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *volumeListCmd) Run(cli *cmdclient.Client) error {
	all, err := client.AllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return cli.API.Volume.ListVolumes(cli.Context(), &blixardv1.ListVolumesRequest{PageToken: token, Stale: c.Stale, Measure: !c.Quiet})
	})
	if err != nil {
		return err
	}
	all.Volumes, err = docker.VolumeFilters.Filter(all.Volumes, c.Filter)
	if err != nil {
		return err
	}

	if c.Quiet {
		cli.Format = output.FormatName
	}
	stopped, err := c.stoppedVMs(cli, all.Volumes)
	if err != nil {
		return err
	}
	table := measuredVolumeTable(stopped, all.GetVolumes())
	table.Notes = append(table.Notes, volumeListNotes(all)...)
	return cli.Print(all, table)
}

// stoppedVMs returns which VMs are stopped. It saves the call unless a table shows users of the volumes.
func (c *volumeListCmd) stoppedVMs(cli *cmdclient.Client, volumes []*blixardv1.Volume) (map[string]bool, error) {
	hasUsers := slices.ContainsFunc(volumes, func(v *blixardv1.Volume) bool { return len(v.GetStatus().GetUsers()) > 0 })
	if !cli.Format.IsTable() || !hasUsers {
		return nil, nil
	}

	vms, err := cli.ListVMs(nil, c.Stale)
	if err != nil {
		return nil, err
	}
	stopped := map[string]bool{}
	for _, vm := range vms.Vms {
		stopped[vm.Name] = docker.HasEnded(vm)
	}
	return stopped, nil
}

// volumeListNotes returns the notes about faulty or missing copies, and about orphaned volumes.
func volumeListNotes(all *blixardv1.ListVolumesResponse) (notes []string) {
	for _, volume := range all.GetVolumes() {
		notes = append(notes, damageNotes(volume.GetName(), volume)...)
		replication := volume.GetStatus().GetReplication()
		notes = append(notes, vmview.FaultNotes(volume.GetName(), replication)...)
		if copyCount := len(replication.GetCopies()); copyCount > 0 && copyCount < int(replication.WantedCopies) {
			notes = append(notes, vmview.ShortageNote(volume.GetName(), replication))
		}
	}

	// Only the list of orphaned disks can tell which copy of a volume is the newest.
	const orphanNote = "%s has an orphaned volume: %s, named %s, %s. 'blixard disk list --orphaned' shows its name for 'disk restore' or 'disk purge'"
	for _, orphan := range all.GetOrphanedVolumes() {
		name := cmp.Or(orphan.GetName(), "?")
		notes = append(notes, fmt.Sprintf(orphanNote, orphan.GetNode(), orphan.GetId(), name, output.Size(orphan.GetSizeBytes())))
	}
	return notes
}

// awaitAndShowVolume waits until a changed volume is ready, if --wait is set, and prints it.
func awaitAndShowVolume(cli *cmdclient.Client, what string, volume *blixardv1.Volume) error {
	if !cli.Flags.Wait {
		return showVolume(cli, volume)
	}

	ready, err := volumeWait(cli, what, volume, volumeReady).Await(cli)
	if err != nil {
		return err
	}
	return showVolume(cli, ready)
}

// awaitCopiesAndShow is awaitAndShowVolume, but also waits for the copies that are catching up.
func awaitCopiesAndShow(cli *cmdclient.Client, what string, volume *blixardv1.Volume) error {
	cli.WarnWithoutFailover(volume.GetSpec().GetCopies())
	if !cli.Flags.Wait {
		return showVolume(cli, volume)
	}

	progress := ""
	done := func(current *blixardv1.Volume) (bool, error) {
		if replication := current.GetStatus().GetReplication(); resource.IsCopying(replication) {
			progress = cli.CopyProgress(progress, vmview.CopiesText("", replication))
			return false, nil
		}
		return volumeReady(current)
	}
	ready, err := volumeWait(cli, what, volume, done).Await(cli)
	if err != nil {
		return err
	}

	if why := vmview.WhyCopyIsMissing(ready.Name, ready.GetStatus().GetReplication()); why != "" {
		return &failure.Failure{
			Code: failure.ExitPartial,
			What: "the change is applied, but the volume " + ready.Name + " lacks a copy",
			Why:  why,
			Next: "'blixard node list' shows the hosts; the cluster adds the copy as soon as one fits",
		}
	}
	return showVolume(cli, ready)
}

// volumeReady reports whether a volume is ready, or its host has nothing more to do. volume is nil if it is gone.
func volumeReady(volume *blixardv1.Volume) (bool, error) {
	status := volume.GetStatus()
	switch status.GetPhase() {
	case blixardv1.VolumePhase_VOLUME_PHASE_UNSPECIFIED, blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		return false, &failure.Failure{Code: failure.ExitConflict, What: "the volume is gone", Why: cmdclient.GoneReason}

	case blixardv1.VolumePhase_VOLUME_PHASE_FAILED, blixardv1.VolumePhase_VOLUME_PHASE_LOST:
		return false, &failure.Failure{
			Code: failure.ExitError,
			What: fmt.Sprintf("volume %s has a problem", volume.GetName()),
			Why:  status.GetMessage(),
			Next: "the host retries; blixard volume get " + volume.GetName() + " shows the progress",
		}

	case blixardv1.VolumePhase_VOLUME_PHASE_WAITING:
		return true, nil

	case blixardv1.VolumePhase_VOLUME_PHASE_READY:
		// A VM that uses the volume sees a new size only at its next start.
		hasFullSize := status.GetSizeBytes() >= volume.GetSpec().GetSizeBytes()
		return hasFullSize || len(status.GetUsers()) > 0, nil
	}
	return false, nil
}

// volumeWait returns a wait that ends when done reports true. The argument of done is nil once the volume
// is gone, even if another one has its name.
func volumeWait(cli *cmdclient.Client, what string, volume *blixardv1.Volume, done func(*blixardv1.Volume) (bool, error)) *cmdclient.Wait[*blixardv1.Volume] {
	name := volume.GetName()
	get := func() (*blixardv1.Volume, error) {
		current, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: name})
		if err != nil {
			return nil, err
		}
		if current.GetUid() != volume.GetUid() {
			return nil, nil
		}
		return current, nil
	}

	check := func(current *blixardv1.Volume) (string, bool, error) {
		ended, err := done(current)
		return volumeProgress(current), ended, err
	}
	return cmdclient.NewWait(what+" volume "+name, "blixard volume get "+name, get, check)
}

// volumeProgress returns the state of a volume for the progress line of a wait.
func volumeProgress(volume *blixardv1.Volume) string {
	replication := volume.GetStatus().GetReplication()
	switch {
	case replication.GetRecoverFrom() != "":
		return vmview.RecoveryText(replication)
	case resource.IsCopying(replication), isVerifying(replication), replication.GetRepairFrom() != "":
		return vmview.CopiesText("", replication)
	}

	if message := volume.GetStatus().GetMessage(); message != "" {
		return volumePhase(volume) + ": " + message
	}
	return volumePhase(volume)
}

func showVolume(cli *cmdclient.Client, v *blixardv1.Volume) error {
	return cli.Print(v, volumeDetails(v))
}

// volumeDetails returns a table of one volume with notes.
func volumeDetails(volume *blixardv1.Volume) output.Table {
	table := volumeTable(nil, volume)
	if message := volume.GetStatus().GetMessage(); message != "" {
		table.Notes = append(table.Notes, message)
	}
	if backup := volume.GetSpec().GetBackup(); backup != "" {
		table.Notes = append(table.Notes, "backups: "+backup)
	}
	replication := volume.GetStatus().GetReplication()
	table.Notes = append(table.Notes, vmview.ReplicationNotes(volume.GetName(), replication)...)
	if vm := replication.GetRestartVm(); vm != "" {
		table.Notes = append(table.Notes, vmview.RestartNote(vm))
	}
	return table
}

// volumeTable returns a table of volumes, and marks the users that are stopped.
func volumeTable(stopped map[string]bool, list ...*blixardv1.Volume) output.Table {
	table := output.Table{
		Head: []string{"NAME", "SIZE", "COPIES ON", "USED BY", "STATE", "AGE"},
		Wide: []string{"UID", "MESSAGE"},
	}
	for _, volume := range list {
		status := volume.GetStatus()
		table.AddRow(volume.GetName(),
			volume.GetName(),
			output.Size(volume.GetSpec().GetSizeBytes()),
			vmview.CopiesText(status.GetNode(), status.GetReplication()),
			volumeUsersText(volume, stopped),
			volumePhase(volume),
			output.Age(volume.GetCreateTime()),
			volume.GetUid(),
			status.GetMessage(),
		)
	}
	return table
}

// measuredVolumeTable is volumeTable with a column that shows how full each volume is.
func measuredVolumeTable(stopped map[string]bool, list []*blixardv1.Volume) output.Table {
	table := volumeTable(stopped, list...)
	const afterSize = 2
	table.Head = slices.Insert(table.Head, afterSize, "FILLED")
	for i, volume := range list {
		table.Rows[i] = slices.Insert(table.Rows[i], afterSize, usedText(volume))
	}
	return table
}

func volumeUsersText(volume *blixardv1.Volume, stopped map[string]bool) string {
	var users []string
	for _, user := range volume.GetStatus().GetUsers() {
		text := user.GetVm()
		if user.GetReadOnly() {
			text += ":ro"
		}
		if stopped[user.GetVm()] {
			text += " (stopped)"
		}
		users = append(users, text)
	}
	return strings.Join(users, " ")
}

func volumePhase(v *blixardv1.Volume) string {
	return output.KebabCase(v.GetStatus().GetPhase().String(), "VOLUME_PHASE_")
}
