package storage

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// freshRead is the argument of a listing that must not be stale.
const freshRead = false

// ImageCmd is 'blixard image'.
type ImageCmd struct {
	List    ImagesCmd       `cmd:"" aliases:"ls" docker:"" help:"List container images. -a adds uploaded files."`
	Get     imageGetCmd     `cmd:"" help:"Show an image and the VMs that use it."`
	Inspect imageInspectCmd `cmd:"" docker:"" help:"Print images as JSON, with Docker's fields."`
	Pull    PullCmd         `cmd:"" help:"Get a container image from a registry."`
	Load    LoadCmd         `cmd:"" help:"Store a container image from an archive of 'docker save'."`
	Upload  imageUploadCmd  `cmd:"" help:"Upload a kernel, an initrd or a disk image."`
	Tag     TagCmd          `cmd:"" docker:"" help:"Give a container image one more name."`
	Delete  RmiCmd          `cmd:"" help:"Delete images that no VM uses."`
	Rm      RmiCmd          `cmd:"" hidden:"" docker:"" help:"Delete images that no VM uses."`
	Prune   imagePruneCmd   `cmd:"" help:"Delete the container images without a name that no VM uses."`
}

type imageUploadCmd struct {
	File string `arg:"" help:"Kernel, initrd or disk image." predictor:"file"`
	Name string `arg:"" optional:"" help:"Name of the image (default: the file name). An editor's must begin with 'editor-'."`
}

func (c *imageUploadCmd) Run(cli *cmdclient.Client) error {
	f, err := draft.OpenRegular(c.File)
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot upload " + c.File,
			Why:  err.Error(),
			Next: "use a readable file, such as a kernel, an initrd or a disk image",
		}
	}
	defer f.Close()

	name := cmp.Or(c.Name, filepath.Base(c.File))
	if invalid := vmspec.ValidateImageName(name); invalid != nil && c.Name == "" {
		refusal := failure.Usagef("%s is not a valid image name: %s", name, invalid.GetMessage())
		refusal.Next = fmt.Sprintf("choose a name: blixard image upload %s NAME; %s", advice.Word(advice.Path(c.File)), invalid.GetAdvice())
		return refusal
	}

	before, err := cli.ListImages(freshRead)
	if err != nil {
		return err
	}
	image, _, err := draft.UploadImage(cli, f, name)
	if err != nil {
		return fmt.Errorf("cannot upload %s: %w", c.File, err)
	}

	for _, earlier := range before.GetImages() {
		noteRename(cli.Terminal, earlier, image)
	}
	return printImages(cli, image, image)
}

// noteRename prints a note if an upload has renamed an existing image, or has moved its name to another image. before is
// that image as it was. An image has one name, and names are unique.
func noteRename(t *output.Terminal, before, after *blixardv1.Image) {
	if before.GetName() == "" {
		return
	}

	isSameImage := before.GetUid() == after.GetUid()
	isSameName := before.GetName() == after.GetName()
	switch {
	case isSameImage && !isSameName:
		fmt.Fprintf(t.Err, "note: this image was called %s before; the name %s is free now\n", before.GetName(), before.GetName())
	case isSameName && !isSameImage:
		fmt.Fprintf(t.Err, "note: %s was sha256:%s before; existing VMs keep using that\n", before.GetName(), before.GetUid())
	}
}

type imageInspectCmd struct {
	Names  []string `arg:"" name:"name" help:"Names or ids of images." predictor:"image"`
	Format string   `short:"f" placeholder:"TEMPLATE" help:"Go template with Docker's fields (default: JSON)."`
}

func (c *imageInspectCmd) Run(cli *cmdclient.Client) error {
	return docker.Inspect(cli, c.Names, c.Format, func(name string) (any, error) { return docker.InspectImage(cli, name) })
}

type imageGetCmd struct {
	Name string `arg:"" help:"Name of the image, or sha256:DIGEST." predictor:"image"`
}

func (c *imageGetCmd) Run(cli *cmdclient.Client) error {
	image, err := cli.GetImage(c.Name)
	if err != nil {
		return err
	}
	return cli.Print(image, imageDetails(image))
}

// imageDetails returns a table with a row for each field that an image has.
func imageDetails(image *blixardv1.Image) output.Table {
	table := output.Table{Head: []string{"FIELD", "VALUE"}}
	row := func(name, value string) {
		if value != "" {
			table.Rows = append(table.Rows, []string{name, value})
		}
	}

	row("name", strings.Join(imageNames(image), ", "))
	row("digest", "sha256:"+image.GetUid())
	row("size", output.Bytes(image.GetSpec().GetSizeBytes()))
	row("nodes", strings.Join(image.GetStatus().GetNodes(), ", "))
	row("used by", strings.Join(image.GetStatus().GetVms(), ", "))
	if image.GetStatus().GetExpires() {
		row("expires", "after its last use, because only deploys have named it; 'blixard tag' keeps it")
	}

	container := image.GetSpec().GetContainer()
	row("entry point", strings.Join(container.GetEntrypoint(), " "))
	row("command", strings.Join(container.GetCommand(), " "))
	row("user", container.GetUser())
	row("directory", container.GetWorkingDir())
	row("stop signal", container.GetStopSignal())
	row("architecture", container.GetArchitecture())
	row("volumes", strings.Join(container.GetVolumes(), ", "))
	return table
}

type imagePruneCmd struct {
	All   bool `short:"a" help:"Also delete unused container images that have a name. Asks first."`
	Force bool `short:"f" help:"Do not ask."`
}

// keeps reports whether an image is left alone. A named image may be the only copy of a user's own build.
func (c *imagePruneCmd) keeps(image *blixardv1.Image) bool {
	if len(imageNames(image)) > 0 && !c.All {
		return true
	}
	return image.GetSpec().GetContainer() == nil || image.GetStatus().GetUseCount() > 0
}

func (c *imagePruneCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListImages(freshRead)
	if err != nil {
		return err
	}
	unused := slices.DeleteFunc(all.Images, c.keeps)

	if c.All && !c.Force && len(unused) > 0 {
		if err := cli.Confirm("Delete " + output.Count(len(unused), "container image") + " that no VM uses?"); err != nil {
			return err
		}
	}

	var deleted []*blixardv1.Image
	for _, image := range unused {
		err := cli.RunChange(func(id string) error {
			_, err := cli.API.Image.DeleteImage(cli.Context(), &blixardv1.DeleteImageRequest{RequestId: id, Name: "sha256:" + image.GetUid()})
			return err
		})
		if code := connect.CodeOf(err); code == connect.CodeFailedPrecondition || code == connect.CodeNotFound {
			continue // in use or deleted since the listing
		}
		if err != nil {
			return err
		}
		deleted = append(deleted, image)
	}
	return printImages(cli, &blixardv1.ListImagesResponse{Images: deleted}, deleted...)
}

// imageNames returns all names of an image.
func imageNames(image *blixardv1.Image) []string {
	names := image.GetSpec().GetContainer().GetReferences()
	if image.GetName() != "" {
		names = append([]string{image.GetName()}, names...)
	}
	return names
}
