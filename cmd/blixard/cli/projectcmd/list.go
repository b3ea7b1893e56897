package projectcmd

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ListCmd is 'blixard project list', and with --all 'blixard compose ls'.
type ListCmd struct {
	Quiet  bool     `short:"q" help:"Print only the names."`
	Filter []string `sep:"none" placeholder:"name=PATTERN" help:"Only projects whose name matches this regular expression. Repeatable."`
	Format string   `enum:"table,json" default:"table" placeholder:"FORMAT" help:"table, or json with the fields of Compose (default table)."`
	Stale  bool     `help:"Accept an answer that may be out of date. Works without a quorum."`
}

// List is the output with -o json.
type List struct {
	Projects []Summary `json:"projects"`
}

// Summary describes a project.
type Summary struct {
	Name   string `json:"name"`
	Source string `json:"source"`
	// States counts the VMs, or the containers of a pod, by Docker's word for their state.
	States map[string]int `json:"states"`
	VMs    []string       `json:"vms"`
	Hosts  []string       `json:"hosts"`
}

// composeRow is a project in the JSON of 'docker compose ls'.
type composeRow struct{ Name, Status, ConfigFiles string }

var filters = docker.Matchers[Summary]{
	"name": func(project Summary, pattern string) (bool, error) { return regexp.MatchString(pattern, project.Name) },
}

func (c *ListCmd) Run(cli *cmdclient.Client) error {
	const includesEnded = true
	return c.Print(cli, includesEnded)
}

// Print lists the projects. Without includesEnded, it counts only the VMs that 'blixard ps' lists, as Compose does.
func (c *ListCmd) Print(cli *cmdclient.Client, includesEnded bool) error {
	all, err := cli.ListVMs(nil, c.Stale)
	if err != nil {
		return err
	}

	summaries := []Summary{}
	projects, _ := Group(all.Vms)
	for _, project := range projects {
		if summary := summarize(project, includesEnded); len(summary.States) > 0 {
			summaries = append(summaries, summary)
		}
	}
	summaries, err = filters.Filter(summaries, c.Filter)
	if err != nil {
		return err
	}

	if c.Quiet {
		cli.Format = output.FormatName
	} else if c.Format == "json" {
		return printAsCompose(cli, summaries)
	}
	if cli.Format.IsData() {
		return cli.PrintValue(List{Projects: summaries})
	}
	return cli.Print(nil, listTable(summaries))
}

func summarize(project *Project, includesEnded bool) Summary {
	summary := Summary{Name: project.Name, Source: project.Source, States: map[string]int{}, Hosts: []string{}}
	for _, container := range blixardv1.ContainersOf(project.VMs...) {
		if includesEnded || !docker.HasEnded(container) {
			summary.States[docker.State(container)]++
		}
	}

	for _, vm := range project.VMs {
		summary.VMs = append(summary.VMs, vm.Name)
		if host := vm.GetStatus().GetNode(); host != "" && !slices.Contains(summary.Hosts, host) {
			summary.Hosts = append(summary.Hosts, host)
		}
	}
	slices.Sort(summary.Hosts)
	return summary
}

// status returns the column STATUS of Compose, such as "exited(1), running(2)".
func (s Summary) status() string {
	var parts []string
	for _, state := range slices.Sorted(maps.Keys(s.States)) {
		parts = append(parts, fmt.Sprintf("%s(%d)", state, s.States[state]))
	}
	return strings.Join(parts, ", ")
}

func listTable(summaries []Summary) output.Table {
	table := output.Table{Head: []string{"NAME", "STATUS", "CONFIG FILES"}, Wide: []string{"HOSTS"}}
	for _, s := range summaries {
		project := Project{Name: s.Name, Source: s.Source}
		table.AddRow(output.OneLine(project.Argument()), s.Name, s.status(), s.Source, strings.Join(s.Hosts, ","))
	}

	if slices.ContainsFunc(summaries, func(s Summary) bool { return s.Name == "" }) {
		table.Notes = append(table.Notes, "A flake without blixard.project has no name. Use its path or reference in commands.")
	}
	return table
}

func printAsCompose(cli *cmdclient.Client, summaries []Summary) error {
	rows := []composeRow{}
	for _, s := range summaries {
		rows = append(rows, composeRow{Name: s.Name, Status: s.status(), ConfigFiles: s.Source})
	}
	return json.NewEncoder(cli.Out).Encode(rows)
}
