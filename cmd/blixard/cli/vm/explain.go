package vm

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

type explainCmd struct {
	Name  string `arg:"" help:"Name of the VM." predictor:"vm"`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *explainCmd) Run(cli *cmdclient.Client) error {
	explanation, err := cli.API.VM.ExplainVM(cli.Context(), &blixardv1.ExplainVMRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}

	if cli.Format.IsTable() {
		if err := c.printSummary(cli, explanation.GetSummary()); err != nil {
			return err
		}
	}
	return cli.Print(explanation, verdictTable(explanation.GetVerdicts()))
}

// printSummary prints the text above the table: the summary of the cluster, and the notes on the VM's status.
func (c *explainCmd) printSummary(cli *cmdclient.Client, summary string) error {
	vm, err := cli.API.VM.GetVM(cli.Context(), &blixardv1.GetVMRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}

	fmt.Fprintln(cli.Out, strings.ReplaceAll(output.OneLine(summary), "; ", ";\n")) // a summary can have ten clauses
	for _, note := range explainNotes(vm) {
		fmt.Fprintln(cli.Out, output.OneLine(note))
	}
	fmt.Fprintln(cli.Out)
	return nil
}

// explainNotes returns the notes on a VM's status, each after the phase. It may change the status.
func explainNotes(vm *blixardv1.VM) []string {
	if vocab.ReasonOf(vm.GetStatus()) == vocab.NoHostFits {
		vm.Status.Message = "no host can run it now" // the cluster's message recommends this command
	}
	return vmview.StatusNotesWithPhase(vm)
}

func verdictTable(verdicts []*blixardv1.PlacementVerdict) output.Table {
	t := output.Table{Head: []string{"NODE", "VERDICT", "LOAD", "WHY NOT"}}
	for _, v := range verdicts {
		verdict := "can't run it"
		switch {
		case v.GetChosen():
			verdict = "placed here"
		case v.GetFits():
			verdict = "could run it"
		}

		load := fmt.Sprintf("%.1f%%", v.GetLoadPercent())
		t.AddRow(v.GetNode(), v.GetNode(), verdict, load, strings.Join(v.GetReasons(), "; "))
	}
	return t
}
