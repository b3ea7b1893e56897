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

// ImagesCmd is 'blixard images'.
type ImagesCmd struct {
	Name    string   `arg:"" optional:"" help:"Only images with this repository and tag. * matches any text." predictor:"image"`
	Quiet   bool     `short:"q" help:"Print only the ids."`
	Filter  []string `short:"f" sep:"none" placeholder:"KEY=VALUE" help:"Only images with this reference, or dangling=true. Repeatable."`
	Format  string   `placeholder:"TEMPLATE" help:"Go template with Docker's fields, such as '{{.Repository}}:{{.Tag}}', or json."`
	Digests bool     `help:"Show the digests of the registry."`
	NoTrunc bool     `help:"Do not shorten ids."`
	All     bool     `short:"a" hidden:"" help:"Blixard has no intermediate images."`
}

func (c *ImagesCmd) Run(cli *cmdclient.Client) error {
	template, err := docker.ParseTemplate(c.templateText(cli.Format))
	if err != nil {
		return err
	}
	all, err := cli.ListImages(freshRead)
	if err != nil {
		return err
	}

	if c.Name != "" {
		c.Filter = append(c.Filter, "reference="+c.Name)
	}
	// Without rows, Filter only checks the filters, so that a mistake is reported even if there are no images.
	if _, err := docker.ImageFilters.Filter(nil, c.Filter); err != nil {
		return err
	}

	newestFirst := func(a, b *blixardv1.Image) int { return b.CreateTime.AsTime().Compare(a.CreateTime.AsTime()) }
	slices.SortStableFunc(all.Images, newestFirst)
	var images []*blixardv1.Image
	var rows []docker.ImageRow
	for _, image := range all.Images {
		matching, _ := docker.ImageFilters.Filter(docker.ImageRows(image, c.NoTrunc), c.Filter)
		if len(matching) > 0 {
			images = append(images, image)
			rows = append(rows, matching...)
		}
	}

	if cli.Format.IsData() {
		all.Images = images
		return cli.PrintData(all)
	}
	return docker.Print(cli.Out, template, docker.ImageHead, rows)
}

// templateText returns the template that the flags select.
func (c *ImagesCmd) templateText(format output.Format) string {
	switch {
	case c.Quiet || format == output.FormatName:
		return "{{.ID}}"
	case c.Format != "" && c.Format != "table":
		return c.Format
	case c.Digests:
		return "table {{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}"
	}
	return "table {{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}"
}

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
	return deletion.deleteVolumes(cli, uids)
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
