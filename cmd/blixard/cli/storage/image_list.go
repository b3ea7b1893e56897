package storage

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ImagesCmd is 'blixard image list' and 'blixard images'.
type ImagesCmd struct {
	Name    string   `arg:"" optional:"" help:"Only images with this repository and tag. * matches any text." predictor:"image"`
	All     bool     `short:"a" help:"Also list uploaded kernels, initrds and disk images."`
	Quiet   bool     `short:"q" help:"Print only the ids."`
	Filter  []string `short:"f" sep:"none" placeholder:"KEY=VALUE" help:"Only images with this reference, or dangling=true. Repeatable."`
	Format  string   `placeholder:"TEMPLATE" help:"Go template with Docker's fields, such as '{{.Repository}}:{{.Tag}}', or json."`
	Digests bool     `help:"Show the digests of the registry."`
	NoTrunc bool     `help:"Do not shorten ids."`
	Stale   bool     `help:"Accept an answer that may be out of date. Works without a quorum."`
}

// Help returns the details for --help.
func (*ImagesCmd) Help() string {
	return "-o wide adds the number of nodes that have each image, and the VMs that use it."
}

func (c *ImagesCmd) Run(cli *cmdclient.Client) error {
	if c.Name != "" {
		c.Filter = append(c.Filter, "reference="+c.Name)
	}
	// Without rows, Filter only checks the filters, so that a mistake is reported even if there are no images.
	if _, err := docker.ImageFilters.Filter(nil, c.Filter); err != nil {
		return err
	}

	all, err := cli.ListImages(c.Stale)
	if err != nil {
		return err
	}

	newestFirst := func(a, b *blixardv1.Image) int { return b.CreateTime.AsTime().Compare(a.CreateTime.AsTime()) }
	slices.SortStableFunc(all.Images, newestFirst)
	all.Images = slices.DeleteFunc(all.Images, c.omits)
	return c.print(cli, all, all.Images)
}

// omits reports whether the list leaves an image out.
func (c *ImagesCmd) omits(image *blixardv1.Image) bool {
	isFile := image.GetSpec().GetContainer() == nil
	isOfGuestKernel := image.GetStatus().GetInternal() // left to 'blixard kernel list'
	if isFile && (isOfGuestKernel || !c.All) {
		return true
	}
	return len(c.matchingRows(image)) == 0
}

func (c *ImagesCmd) matchingRows(image *blixardv1.Image) []docker.ImageRow {
	rows, _ := docker.ImageFilters.Filter(docker.ImageRows(image, c.NoTrunc), c.Filter) // Run has checked the filters
	return rows
}

// printImages prints the images that a command has changed, in the table of the list. result is for JSON and YAML.
func printImages(cli *cmdclient.Client, result proto.Message, images ...*blixardv1.Image) error {
	return new(ImagesCmd).print(cli, result, images)
}

func (c *ImagesCmd) print(cli *cmdclient.Client, result proto.Message, images []*blixardv1.Image) error {
	var names []string
	var rows []docker.ImageRow
	for _, image := range images {
		names = append(names, cmp.Or(image.GetName(), "sha256:"+image.GetUid()))
		rows = append(rows, c.matchingRows(image)...)
	}
	if !cli.Format.IsTable() {
		return cli.Print(result, output.Table{Names: names})
	}

	template, err := docker.ParseTemplate(c.templateText(cli.Format))
	if err != nil {
		return err
	}
	return docker.Print(cli.Out, template, docker.ImageHead, rows)
}

// templateText returns the template that the flags select.
func (c *ImagesCmd) templateText(format output.Format) string {
	if c.Quiet {
		return "{{.ID}}"
	}
	if c.Format != "" && c.Format != "table" {
		return c.Format
	}

	text := "table {{.Repository}}\t{{.Tag}}"
	if c.Digests {
		text += "\t{{.Digest}}"
	}
	text += "\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}"
	if format == output.FormatWide {
		text += "\t{{.Nodes}}\t{{.UsedBy}}"
	}
	return text
}
