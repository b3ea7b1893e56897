package storage

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// verifyTimeout is the default --timeout of a verification or a repair. One percent of a large volume can take many minutes.
const verifyTimeout = 48 * time.Hour

type volumeVerifyCmd struct {
	Name string `arg:"" help:"Name of the volume, or VM.DISK.UID for a disk of a VM." predictor:"volume"`
}

func (c *volumeVerifyCmd) Run(cli *cmdclient.Client) error {
	return cli.RunChange(func(id string) error {
		begun, err := cli.API.Volume.VerifyVolume(cli.Context(), &blixardv1.VerifyVolumeRequest{RequestId: id, Name: c.Name})
		if err != nil {
			return err
		}
		if !cli.Flags.Wait {
			return showVolume(cli, begun)
		}

		ended, err := awaitReplication(cli, "verify", begun, isVerifying)
		if err != nil {
			return err
		}
		return c.showResult(cli, begun.Status.Replication, ended)
	})
}

// showResult prints a verified volume. It returns an error unless each copy that was to be compared is equal to the writer's.
func (c *volumeVerifyCmd) showResult(cli *cmdclient.Client, begun *blixardv1.Replication, volume *blixardv1.Volume) error {
	replication := volume.Status.Replication
	table := volumeDetails(volume)

	var differing, skipped []string
	for _, before := range begun.Copies {
		if !before.Verifying || before.State == blixardv1.CopyState_COPY_STATE_REMOVING {
			continue
		}

		after := copyOn(replication, before.Node)
		wasCompared := after.GetVerifyTime() != nil && !proto.Equal(after.VerifyTime, before.VerifyTime)
		switch {
		case !wasCompared:
			skipped = append(skipped, "the copy on "+before.Node+" was not compared, because it has fallen out of sync or become the writer")
		case len(after.Differences) > 0:
			differing = append(differing, "the copy on "+after.Node+" "+vmview.DifferenceText(replication, after))
		default:
			table.Notes = append(table.Notes, fmt.Sprintf("The copy of %s on %s is equal to the writer on %s", c.Name, after.Node, volume.Status.Node))
		}
	}

	switch {
	case len(differing) > 0:
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the copies of volume " + c.Name + " differ",
			Why:  strings.Join(slices.Concat(differing, skipped), "; "),
			Next: "check the disks of these hosts, and keep one version with 'blixard volume repair " + c.Name + " --from HOST'",
		}
	case len(skipped) > 0:
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "volume " + c.Name + " was not verified completely",
			Why:  strings.Join(skipped, "; "),
			Next: "try again when 'blixard volume get " + c.Name + "' shows that the copies are in sync",
		}
	}
	return cli.Print(volume, table)
}

type volumeRepairCmd struct {
	Name string `arg:"" help:"Name of the volume, or VM.DISK.UID for a disk of a VM." predictor:"volume"`
	From string `required:"" placeholder:"NODE" help:"Host whose version is kept." predictor:"node"`
}

func (c *volumeRepairCmd) Run(cli *cmdclient.Client) error {
	before, err := cli.API.Volume.RepairVolume(cli.Context(), &blixardv1.RepairVolumeRequest{Name: c.Name, Node: c.From, ValidateOnly: true})
	if err != nil {
		return err
	}

	consequence := c.describeConsequence(before)
	if !cli.Yes && !cli.IsInteractive() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "volume " + c.Name + " was not repaired",
			Why:  consequence,
			Next: fmt.Sprintf("to accept that, run 'blixard volume repair %s --from %s --yes'", c.Name, advice.Word(c.From)),
		}
	}
	if err := cli.Confirm(fmt.Sprintf("Repair volume %s from %s? Then %s.", c.Name, c.From, consequence)); err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		request := &blixardv1.RepairVolumeRequest{RequestId: id, Name: c.Name, Uid: before.Uid, Node: c.From}
		begun, err := cli.API.Volume.RepairVolume(cli.Context(), request)
		if err != nil {
			return err
		}
		if !cli.Flags.Wait {
			return showVolume(cli, begun)
		}

		isRepairing := func(r *blixardv1.Replication) bool { return r.GetRepairFrom() == c.From }
		ended, err := awaitReplication(cli, "repair", begun, isRepairing)
		if err != nil {
			return err
		}
		return c.showResult(cli, before.Status.Replication, ended)
	})
}

// describeConsequence returns what the repair of a volume changes, as a clause.
func (c *volumeRepairCmd) describeConsequence(volume *blixardv1.Volume) string {
	replication := volume.Status.Replication
	source := copyOn(replication, c.From)
	if !source.GetInSync() {
		return fmt.Sprintf("the blocks that %s can't read would get the version of %s, which may be outdated", volume.Status.Node, c.From)
	}

	consequence := fmt.Sprintf("the regions that differ would be saved and overwritten on %s", strings.Join(c.overwrittenHosts(replication), " and "))
	if len(source.Differences) == 0 {
		return consequence
	}

	guest := "the VM that writes the volume"
	if users := volume.Status.Users; len(users) == 1 {
		guest = users[0].Vm
	}
	return consequence + ", and " + guest + " would restart if it is running"
}

// overwrittenHosts returns the hosts whose in-sync copies may differ from the chosen one.
func (c *volumeRepairCmd) overwrittenHosts(r *blixardv1.Replication) (hosts []string) {
	changesWriter := len(copyOn(r, c.From).GetDifferences()) > 0
	for _, other := range r.Copies {
		differs := changesWriter || len(other.Differences) > 0
		if differs && other.InSync && other.Node != c.From {
			hosts = append(hosts, other.Node)
		}
	}
	return hosts
}

// showResult prints a repaired volume, or returns an error if the repair was cancelled.
func (c *volumeRepairCmd) showResult(cli *cmdclient.Client, before *blixardv1.Replication, volume *blixardv1.Volume) error {
	after := volume.Status.Replication
	stillDiffers := func(old *blixardv1.VolumeCopy) bool {
		return old.InSync && len(copyOn(after, old.Node).GetDifferences()) > 0
	}
	hasOtherWriter := volume.Status.Node != before.Copies[0].Node // the first copy is the writer's
	isSourceInSync := copyOn(after, c.From).GetInSync()
	hasDifferences := slices.ContainsFunc(before.Copies, stillDiffers)
	if hasOtherWriter || !isSourceInSync || hasDifferences {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("volume %s was not repaired completely from %s", c.Name, c.From),
			Why:  "its copies are " + vmview.CopiesText(volume.Status.Node, after),
			Next: "'blixard events' shows the reason; try again when the copies are in sync",
		}
	}

	table := volumeDetails(volume)
	if hosts := c.overwrittenHosts(before); len(hosts) > 0 {
		table.Notes = append(table.Notes, fmt.Sprintf("Each region that was overwritten is saved on %s: blixard disk list --orphaned", strings.Join(hosts, " and ")))
	}
	return cli.Print(volume, table)
}

// awaitReplication returns a volume once isBusy is false for its copies.
func awaitReplication(cli *cmdclient.Client, what string, volume *blixardv1.Volume, isBusy func(*blixardv1.Replication) bool) (*blixardv1.Volume, error) {
	done := func(current *blixardv1.Volume) (bool, error) {
		switch current.GetStatus().GetPhase() {
		case blixardv1.VolumePhase_VOLUME_PHASE_UNSPECIFIED, blixardv1.VolumePhase_VOLUME_PHASE_DELETING, blixardv1.VolumePhase_VOLUME_PHASE_LOST:
			return volumeReady(current) // which explains these phases
		}
		return !isBusy(current.Status.Replication), nil
	}

	cli.ExtendTimeout(verifyTimeout)
	return volumeWait(cli, what, volume, done).Await(cli)
}

func isVerifying(r *blixardv1.Replication) bool {
	return slices.ContainsFunc(r.GetCopies(), (*blixardv1.VolumeCopy).GetVerifying)
}

// copyOn returns the copy on a host, or nil.
func copyOn(r *blixardv1.Replication, node string) *blixardv1.VolumeCopy {
	for _, c := range r.GetCopies() {
		if c.Node == node {
			return c
		}
	}
	return nil
}
