package storage

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// SystemCmd is 'blixard system'.
type SystemCmd struct {
	Df dfCmd `cmd:"" help:"Show what uses the disks of the nodes, and how to get the space back."`
}

type dfCmd struct {
	Node    string `arg:"" optional:"" help:"Show only this node." predictor:"node"`
	Verbose bool   `short:"v" help:"List each image, volume and other item."`
	Format  string `placeholder:"TEMPLATE" help:"Go template with Docker's fields and Node, such as '{{.Type}} {{.Size}}', or json."`
}

// measureTimeout exceeds the time that the server gives a node.
const measureTimeout = 3 * time.Minute

var spaceTitles = map[blixardv1.SpaceKind]string{
	blixardv1.SpaceKind_SPACE_KIND_IMAGES:         "Images",
	blixardv1.SpaceKind_SPACE_KIND_VMS:            "VMs",
	blixardv1.SpaceKind_SPACE_KIND_VOLUMES:        "Volumes",
	blixardv1.SpaceKind_SPACE_KIND_SNAPSHOTS:      "Snapshots",
	blixardv1.SpaceKind_SPACE_KIND_TRASH:          "Trash",
	blixardv1.SpaceKind_SPACE_KIND_ORPHANED_DISKS: "Orphaned disks",
	blixardv1.SpaceKind_SPACE_KIND_KERNELS:        "Kernels",
	blixardv1.SpaceKind_SPACE_KIND_TEMPLATES:      "Templates",
	blixardv1.SpaceKind_SPACE_KIND_NIX_STORE:      "Nix store",
	blixardv1.SpaceKind_SPACE_KIND_LOGS:           "Logs",
	blixardv1.SpaceKind_SPACE_KIND_STATE:          "State",
	blixardv1.SpaceKind_SPACE_KIND_OTHER:          "Other",
}

// spaceRow has the fields of 'docker system df --format', and the node.
type spaceRow struct{ Node, Type, TotalCount, Active, Size, Reclaimable string }

var spaceHead = spaceRow{"NODE", "TYPE", "TOTAL", "ACTIVE", "SIZE", "RECLAIMABLE"}

func (r spaceRow) cells() []string {
	return []string{r.Node, r.Type, r.TotalCount, r.Active, r.Size, r.Reclaimable}
}

func (c *dfCmd) Run(cli *cmdclient.Client) error {
	if c.Verbose && c.Format != "" {
		return failure.Usagef("--format can't be combined with --verbose: use -v -o json")
	}
	template, err := docker.ParseTemplate(c.Format)
	if err != nil {
		return err
	}

	progress := cli.NewProgress()
	progress.Set("measuring")
	cli.ExtendTimeout(measureTimeout)
	space, err := cli.API.Node.MeasureSpace(cli.Context(), &blixardv1.MeasureSpaceRequest{Node: c.Node, Verbose: c.Verbose})
	progress.Clear()
	if err != nil {
		return err
	}

	if c.Format != "" && c.Format != "table" {
		err = docker.Print(cli.Out, template, spaceHead, spaceRows(space))
	} else {
		err = cli.Print(space, c.table(space))
	}
	if err != nil {
		return err
	}
	return explainUnmeasured(space)
}

func spaceRows(space *blixardv1.MeasureSpaceResponse) (rows []spaceRow) {
	for _, node := range space.Nodes {
		for _, usage := range node.Usage {
			rows = append(rows, spaceRow{
				Node:        node.Node,
				Type:        spaceTitles[usage.Kind],
				TotalCount:  fmt.Sprint(usage.TotalCount),
				Active:      fmt.Sprint(usage.ActiveCount),
				Size:        output.Bytes(usage.SizeBytes),
				Reclaimable: fmt.Sprintf("%s (%d%%)", output.Bytes(usage.ReclaimableBytes), 100*usage.ReclaimableBytes/max(usage.SizeBytes, 1)),
			})
		}
	}
	return rows
}

func (c *dfCmd) table(space *blixardv1.MeasureSpaceResponse) output.Table {
	table := output.Table{Head: spaceHead.cells()}
	for _, row := range spaceRows(space) {
		table.Rows = append(table.Rows, row.cells())
	}
	if c.Verbose {
		table = itemTable(space)
	}

	table.Notes = append(table.Notes, "")
	for _, node := range space.Nodes {
		table.Names = append(table.Names, node.Node)
		if len(node.Usage) > 0 {
			table.Notes = append(table.Notes, fmt.Sprintf("%s has %s of %s free.", node.Node, output.Bytes(node.FreeBytes), output.Bytes(node.DiskBytes)))
		}
	}
	if size := space.RepositorySize; size != nil {
		table.Notes = append(table.Notes, fmt.Sprintf("The repository of the backups has %s, as of %s.",
			output.Bytes(size.SizeBytes), output.Date(size.MeasureTime)))
	}

	table.Notes = append(table.Notes, "", "To get space back:")
	table.Notes = append(table.Notes, spaceAdvice(space)...)
	return table
}

func itemTable(space *blixardv1.MeasureSpaceResponse) output.Table {
	table := output.Table{Head: []string{"NODE", "TYPE", "NAME", "SIZE", "ACTIVE"}}
	for _, node := range space.Nodes {
		for _, usage := range node.Usage {
			for _, item := range usage.Items {
				active := "no"
				if item.Active {
					active = "yes"
				}
				table.Rows = append(table.Rows, []string{node.Node, spaceTitles[usage.Kind], item.Name, output.Bytes(item.SizeBytes), active})
			}
		}
	}
	return table
}

// spaceAdvice returns a line for each kind that uses space on some node.
func spaceAdvice(space *blixardv1.MeasureSpaceResponse) (lines []string) {
	const format = "  %-16s %s"
	advice := map[blixardv1.SpaceKind]string{}
	for _, node := range space.Nodes {
		for _, usage := range node.Usage {
			if usage.SizeBytes > 0 {
				advice[usage.Kind] = usage.Advice
			}
		}
	}

	for _, kind := range slices.Sorted(maps.Keys(advice)) {
		lines = append(lines, fmt.Sprintf(format, spaceTitles[kind], advice[kind]))
	}
	if space.RepositorySize != nil {
		lines = append(lines, fmt.Sprintf(format, "Backups", "'blixard backup delete NAME', or keep fewer: 'blixard backup enable --keep-monthly N'"))
	}
	return lines
}

// explainUnmeasured returns an error if the figures of a node are missing or incomplete.
func explainUnmeasured(space *blixardv1.MeasureSpaceResponse) error {
	incomplete := slices.DeleteFunc(slices.Clone(space.Nodes), func(node *blixardv1.NodeSpace) bool { return node.Problem == "" })
	if len(incomplete) == 0 {
		return nil
	}

	first := incomplete[0]
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the figures of " + output.Count(len(incomplete), "node") + " are incomplete",
		Why:  first.Node + ": " + output.OneLine(first.Problem),
		Next: "blixard node get " + first.Node,
	}
}
