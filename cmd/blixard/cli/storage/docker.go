package storage

import (
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// TagCmd is 'blixard tag'.
type TagCmd struct {
	Source string `arg:"" help:"Name or id of a container image." predictor:"image"`
	Target string `arg:"" help:"New name, such as app:2."`
}

func (c *TagCmd) Run(cli *cmdclient.Client) error {
	image, err := cli.GetImage(c.Source)
	if err != nil {
		return err
	}
	return cli.RunChange(func(id string) error {
		r, err := cli.API.Image.NameImage(cli.Context(), &blixardv1.NameImageRequest{RequestId: id, Uid: image.Uid, Reference: c.Target})
		if err != nil {
			return err
		}
		return cli.PrintText(r, c.Target, "")
	})
}

// RmiCmd is 'blixard rmi'.
type RmiCmd struct {
	Names []string `arg:"" name:"name" help:"Names or ids of images." predictor:"image"`
	Force bool     `short:"f" help:"Ignore missing images. An image that a VM uses is still refused."`
}

func (c *RmiCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeEach(c.Names, func(name string) error { return c.remove(cli, name) })
}

// remove deletes an image, or only one of its names.
func (c *RmiCmd) remove(cli *cmdclient.Client, name string) error {
	before, err := cli.GetImage(name)
	if c.Force && connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	if err != nil {
		return err
	}

	if cmdclient.IsImageID(name) && strings.HasPrefix(before.Uid, name) {
		name = "sha256:" + before.Uid
	}
	return cli.RunChange(func(id string) error {
		after, err := cli.API.Image.DeleteImage(cli.Context(), &blixardv1.DeleteImageRequest{RequestId: id, Name: name})
		if err != nil {
			return err
		}
		return cli.PrintText(after, name, removalText(before, after))
	})
}

// removalText returns Docker's lines for a removal. after is the result of DeleteImage, which lacks a
// name if only that name was removed.
func removalText(before, after *blixardv1.Image) string {
	oldNames := imageNames(before)
	newNames := imageNames(after)
	isDeleted := len(newNames) >= len(oldNames)

	var text string
	for _, name := range oldNames {
		if isDeleted || !slices.Contains(newNames, name) {
			text += "Untagged: " + name + "\n"
		}
	}
	if isDeleted {
		text += "Deleted: sha256:" + after.Uid + "\n"
	}
	return text
}

type volumeInspectCmd struct {
	Names  []string `arg:"" name:"name" help:"Names of volumes." predictor:"volume"`
	Format string   `short:"f" placeholder:"TEMPLATE" help:"Go template with Docker's fields (default: JSON)."`
}

func (c *volumeInspectCmd) Run(cli *cmdclient.Client) error {
	return docker.Inspect(cli, c.Names, c.Format, func(name string) (any, error) { return docker.InspectVolume(cli, name) })
}

type volumePruneCmd struct {
	All    bool     `short:"a" help:"Also delete named volumes. Lists them and asks first."`
	Force  bool     `short:"f" help:"Do not ask."`
	Filter []string `sep:"none" placeholder:"KEY=VALUE" help:"Only volumes with this name or label. Repeatable."`
	cmdclient.PurgeFlag
}

func (c *volumePruneCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListVolumes(freshRead)
	if err != nil {
		return err
	}
	unused, err := docker.VolumeFilters.Filter(slices.DeleteFunc(all.Volumes, c.keeps), c.Filter)
	if err != nil {
		return err
	}
	if len(unused) == 0 {
		return nil
	}

	if err := c.confirm(cli, unused); err != nil {
		return err
	}

	// A name may pass to another volume during the question.
	uids := map[string]string{}
	for _, volume := range unused {
		uids[volume.Name] = volume.Uid
	}
	deletion := volumeDeleteCmd{Names: cmdclient.Names(unused), Force: true, PurgeFlag: c.PurgeFlag}
	return deletion.deleteVolumes(cli, "", uids)
}

// keeps reports whether a volume is left alone, whatever the filters are.
func (c *volumePruneCmd) keeps(volume *blixardv1.Volume) bool {
	if !volume.Unnamed && !c.All {
		return true
	}
	return len(volume.Status.Users) > 0 || volume.Status.Phase == blixardv1.VolumePhase_VOLUME_PHASE_DELETING
}

// confirm asks before volumes are deleted, and lists those that have names.
func (c *volumePruneCmd) confirm(cli *cmdclient.Client, unused []*blixardv1.Volume) error {
	if c.Force {
		cli.Yes = true
	}

	named := slices.DeleteFunc(slices.Clone(unused), (*blixardv1.Volume).GetUnnamed)
	if len(named) > 0 {
		question := c.DeletionQuestion("these named volumes, all unused unnamed ones, and their content")
		return cli.RequireConsent(question, cmdclient.Names(named))
	}
	return cli.Confirm(c.DeletionQuestion(output.Count(len(unused), "unnamed volume") + " that no VM uses"))
}
