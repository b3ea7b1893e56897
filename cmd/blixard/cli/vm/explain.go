package vm

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type explainCmd struct {
	Name  string `arg:"" help:"Name of the VM." predictor:"vm"`
	Stale bool   `help:"Read the local state of the server, which may lag behind."`
}

func (c *explainCmd) Run(s *session.Session) error {
	r, err := s.API.VM.ExplainVM(s.Context(), &blixardv1.ExplainVMRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	if s.Format.IsTable() {
		vm, err := s.API.VM.GetVM(s.Context(), &blixardv1.GetVMRequest{Name: c.Name, Stale: c.Stale})
		if err != nil {
			return err
		}
		fmt.Fprintf(s.Out, "%s\n", output.OneLine(r.GetSummary()))
		for _, n := range vmview.StatusNotes(vm) {
			n = strings.TrimSuffix(n, "; 'blixard vm explain "+c.Name+"' shows the reason") // don't recommend the running command
			fmt.Fprintf(s.Out, "%s: %s\n", vmview.Phase(vm), output.OneLine(strings.TrimPrefix(n, vmview.Phase(vm)+": ")))
		}
		fmt.Fprintln(s.Out)
	}
	return s.Print(r, verdictTable(r.GetVerdicts()))
}

func verdictTable(verdicts []*blixardv1.PlacementVerdict) output.Table {
	t := output.Table{Head: []string{"NODE", "VERDICT", "LOAD", "WHY NOT"}}
	for _, v := range verdicts {
		verdict := "does not fit"
		switch {
		case v.GetChosen():
			verdict = "placed here"
		case v.GetFits():
			verdict = "fits"
		}
		t.AddRow(v.GetNode(), v.GetNode(), verdict,
			fmt.Sprintf("%.1f%%", v.GetLoadPercent()), strings.Join(v.GetReasons(), "; "))
	}
	return t
}
