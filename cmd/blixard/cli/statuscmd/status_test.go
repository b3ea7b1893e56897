package statuscmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func TestLargeClusterFitsOneScreenAndShowsEachTypeOfProblem(t *testing.T) {
	report := &Report{Quorum: true, isFromServer: true}
	for i := range 5000 {
		name := fmt.Sprint("name-", i)
		report.Nodes = append(report.Nodes, Item{Name: name, State: "unreachable"})
		report.Projects = append(report.Projects, Item{Name: name, State: unhealthy})
		report.OtherVMs = append(report.OtherVMs, Item{Name: name, State: stopped})
		report.Problems = append(report.Problems, Problem{Type: "VMDown", Message: strings.Repeat("from a guest\n\x1b[2J", 100)})
	}
	report.Problems = append(report.Problems, Problem{Type: "BackupFailed"})

	var screen strings.Builder
	if err := report.print(&output.Terminal{Out: &screen, Format: output.FormatTable}); err != nil {
		t.Fatal(err)
	}

	const width = 80
	rows := 0
	for line := range strings.Lines(screen.String()) {
		rows += 1 + len([]rune(line))/width
	}
	if rows > 24 || strings.Contains(screen.String(), "\x1b") {
		t.Errorf("the output has %d rows, or an escape:\n%s", rows, &screen)
	}
	for _, want := range []string{"5000 unreachable (name-0, name-1, name-2, …)", "BackupFailed", "and 4997 more"} {
		if !strings.Contains(screen.String(), want) {
			t.Errorf("the output lacks %q:\n%s", want, &screen)
		}
	}
}

func TestDomainIsAProblemOnlyWithoutAnIngress(t *testing.T) {
	site := &blixardv1.VM{EffectiveSpec: &blixardv1.VMSpec{Domains: []string{"shop.example.com:80"}}}
	plain := &blixardv1.VM{EffectiveSpec: &blixardv1.VMSpec{}}
	ingress := &blixardv1.VM{Project: bootspec.IngressProject}

	for name, c := range map[string]struct {
		vms          []*blixardv1.VM
		wantProblems int
	}{
		"a domain without an ingress": {vms: []*blixardv1.VM{site}, wantProblems: 1},
		"a domain with an ingress":    {vms: []*blixardv1.VM{site, ingress}},
		"no domain":                   {vms: []*blixardv1.VM{plain}},
	} {
		report := &Report{}
		report.addUnservedDomains(c.vms)
		if len(report.Problems) != c.wantProblems {
			t.Errorf("%s: got the problems %v, want %d", name, report.Problems, c.wantProblems)
		}
	}
}
