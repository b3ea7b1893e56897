package vm

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type diffCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
	From uint32 `arg:"" optional:"" help:"The first generation (default: the one before the newest)."`
	To   uint32 `arg:"" optional:"" help:"The second generation (default: the newest)."`
}

func (c *diffCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListGenerations(c.Name)
	if err != nil {
		return err
	}
	if len(all) < 2 {
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: "the VM " + c.Name + " has only one generation",
			Next: "'blixard deploy --dry-run' compares it with a flake",
		}
	}

	from := cmp.Or(c.From, all[1].Generation) // the list begins with the newest
	to := cmp.Or(c.To, all[0].Generation)
	var pair []*blixardv1.VMGeneration
	for _, n := range []uint32{from, to} {
		found := vmview.FindGeneration(all, n)
		if found == nil {
			return &failure.Failure{
				Code: failure.ExitNotFound,
				What: fmt.Sprintf("the VM %s has no spec with the generation %d", c.Name, n),
				Next: "blixard vm history " + c.Name,
			}
		}
		pair = append(pair, found)
	}
	return cli.Print(&blixardv1.ListVMGenerationsResponse{Generations: pair}, diffTable(pair[0], pair[1]))
}

func diffTable(from, to *blixardv1.VMGeneration) output.Table {
	t := output.Table{
		Head: []string{"WHAT", fmt.Sprint("GENERATION ", from.Generation), fmt.Sprint("GENERATION ", to.Generation)},
	}

	differences := vmview.DiffSpecs(from.Spec, to.Spec)
	if to.Spec.GetFlake() != nil || to.Spec.GetNixos() != nil {
		packages, note := diffBuilds(from, to)
		differences = append(differences, packages...)
		t.Notes = []string{note}
	}

	for _, d := range differences {
		t.AddRow(d.What, d.What, d.From, d.To)
	}
	return t
}

// diffBuilds compares what Nix has built for two generations.
func diffBuilds(from, to *blixardv1.VMGeneration) (packages []vmview.Difference, note string) {
	oldRunner := from.Build.GetPath()
	newRunner := to.Build.GetPath()
	switch {
	case oldRunner == "" || newRunner == "":
		return nil, "The packages can't be compared, because a generation was not built."
	case oldRunner == newRunner:
		return nil, "Both generations have the same system."
	}

	packages = vmview.DiffPackages(from.Packages, to.Packages)
	note = "Runners: " + oldRunner + " → " + newRunner
	if len(packages) == 0 {
		note = "The configuration differs, but no version of a package. " + note
	}
	return packages, note
}
