package storage

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/transfer"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

type volumeImportCmd struct {
	Name    string         `arg:"" help:"Name of the volume, which is created if it is missing." predictor:"volume"`
	From    string         `arg:"" help:"Directory, tar archive, docker:VOLUME, or - for standard input." predictor:"file"`
	Replace bool           `help:"Delete the volume's files when all new ones have arrived."`
	Size    *specfile.Size `placeholder:"SIZE" help:"Size of the volume (default: twice the files, and at least 20GiB)."`
	Node    string         `placeholder:"NODE" help:"Host of the volume (default: the node of your other imports)." predictor:"node"`
	Project string         `placeholder:"NAME" help:"Project that the volume belongs to. Only admins can then use it."`
}

func (*volumeImportCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways}
}

func (c *volumeImportCmd) Run(ctx context.Context, t *output.Terminal, flags *cmdclient.Flags, open cmdclient.Opener) error {
	if err := checkTransferFlags(flags); err != nil {
		return err
	}
	from, err := transfer.OpenSource(ctx, t, c.From)
	if err != nil {
		return err
	}
	defer from.Close()
	cli, err := open()
	if err != nil {
		return err
	}

	omissions := cli.NewOmissions()
	copyFiles := func() error { return transfer.Import(cli, c.Name, from, c.Replace, omissions) }

	old, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name})
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		err = c.importNew(cli, from, copyFiles)
	case err == nil && c.Project != "" && c.Project != old.Project:
		err = failure.Usagef("the volume %s exists, and is not in the project %s: leave out --project, or use another name", c.Name, c.Project)
	case err == nil:
		err = c.importExisting(cli, old, copyFiles)
	}
	if err != nil {
		return err
	}

	volume, err := c.recordImport(cli)
	if err != nil {
		return err
	}
	if err := cli.Print(volume, volumeTable(nil, volume)); err != nil {
		return err
	}
	return omissions.Err("sockets are never copied; to keep ACLs, import a directory, or an archive that has extended attributes, with --replace")
}

// recordImport stores the time of the import on the volume, except on one that a user has created, which no project may adopt.
// It also removes the baseline, which describes the replaced files.
func (c *volumeImportCmd) recordImport(cli *cmdclient.Client) (*blixardv1.Volume, error) {
	volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name})
	if err != nil {
		return nil, err
	}
	if volume.Annotations[rollout.ImportAnnotation] == "" && volume.Annotations[vmspec.RecordAnnotation] == "" {
		return volume, nil
	}

	return cli.API.Volume.UpdateVolume(cli.Context(), &blixardv1.UpdateVolumeRequest{
		Name:        c.Name,
		Annotations: map[string]string{rollout.ImportAnnotation: time.Now().UTC().Format(time.RFC3339Nano)},
		UpdateMask:  []string{"annotations." + rollout.ImportAnnotation, "annotations." + vmspec.BaselineAnnotation},
	})
}

func checkTransferFlags(flags *cmdclient.Flags) error {
	if flags.RequestID != "" || !flags.Wait {
		return failure.Usagef("the command copies the files itself, so it supports neither --request-id nor --no-wait")
	}
	return nil
}

func (c *volumeImportCmd) importNew(cli *cmdclient.Client, from *transfer.Source, copyFiles func() error) error {
	size, err := c.chooseSize(cli, from)
	if err != nil {
		return err
	}
	host, err := c.chooseHost(cli)
	if err != nil {
		return err
	}

	// A killed command leaves an empty volume, which a deploy must not take for the data.
	request := &blixardv1.CreateVolumeRequest{
		Name:        c.Name,
		Node:        host,
		Project:     c.Project,
		Spec:        &blixardv1.VolumeSpec{SizeBytes: size},
		Annotations: map[string]string{rollout.ImportAnnotation: rollout.ImportUnfinished},
	}
	return vm.WithNewVolume(cli, request, copyFiles)
}

func (c *volumeImportCmd) chooseSize(cli *cmdclient.Client, from *transfer.Source) (uint64, error) {
	if c.Size != nil {
		return uint64(*c.Size), nil
	}

	resume := cli.SuspendTimeout()
	defer resume()
	usage, err := from.Measure(cli.Context(), cli.Terminal)
	return usage.VolumeBytes(), err
}

// chooseHost returns the host of a new volume, or "" for any. The volumes of a VM must be on one host, so imports
// stay together until a VM uses them.
func (c *volumeImportCmd) chooseHost(cli *cmdclient.Client) (string, error) {
	if c.Node != "" {
		return c.Node, nil
	}
	all, err := cli.ListVolumes(freshRead)
	if err != nil {
		return "", err
	}

	var newest *blixardv1.Volume
	for _, volume := range all.Volumes {
		isUnusedImport := volume.Annotations[rollout.ImportAnnotation] != "" && len(volume.Status.GetUsers()) == 0
		isReady := volume.Status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_READY
		if isUnusedImport && isReady && volume.Revision > newest.GetRevision() {
			newest = volume
		}
	}
	return newest.GetStatus().GetNode(), nil
}

func (c *volumeImportCmd) importExisting(cli *cmdclient.Client, old *blixardv1.Volume, copyFiles func() error) error {
	if c.Node != "" && c.Node != old.Status.GetNode() {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the volume " + c.Name + " exists, and is not on " + c.Node,
			Next: "remove --node, or choose another name",
		}
	}

	if c.Replace {
		if err := cli.Confirm("Delete all files of the volume " + c.Name + ", including those that its VMs have written?"); err != nil {
			return err
		}
	}

	if c.Size != nil {
		grow := &blixardv1.UpdateVolumeRequest{Name: c.Name, Uid: old.Uid, Spec: &blixardv1.VolumeSpec{SizeBytes: uint64(*c.Size)}}
		if _, err := cli.API.Volume.UpdateVolume(cli.Context(), grow); err != nil {
			return err
		}
	}
	return copyFiles()
}

type volumeExportCmd struct {
	Name string `arg:"" help:"Name of the volume." predictor:"volume"`
	To   string `arg:"" help:"New directory, FILE.tar, .tar.gz or .tar.zst, docker:VOLUME, or - for standard output." predictor:"file"`
}

func (c *volumeExportCmd) Run(cli *cmdclient.Client) error {
	if err := checkTransferFlags(cli.Flags); err != nil {
		return err
	}
	omissions := cli.NewOmissions()
	to, err := transfer.OpenTarget(cli.Context(), cli.Terminal, c.To, omissions)
	if err != nil {
		return err
	}
	volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: c.Name})
	if err != nil {
		return err
	}

	sockets, err := transfer.Export(cli, c.Name, to)
	if err != nil {
		return err
	}
	advice := "a tar archive, such as " + c.Name + ".tar.zst, keeps all but sockets"
	if omissions.IsEmpty() {
		advice = output.SocketAdvice
	}
	omissions.AddList(sockets)

	if c.To == "-" {
		return omissions.Err(advice)
	}
	if err := cli.PrintText(volume, c.Name, "Exported the volume "+c.Name+" to "+c.To+"\n"); err != nil {
		return err
	}
	return omissions.Err(advice)
}
