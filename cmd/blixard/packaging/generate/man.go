package main

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

// manPages returns blixard.1 and a page for each of its commands, by file name.
func manPages(app *kong.Application, version, date string) map[string]string {
	pages := map[string]string{}
	begin := func(name, summary string) *page {
		p := new(page)
		fmt.Fprintf(p, ".TH %s 1 %s \"Blixard %s\"\n.nh\n.ad l\n.SH NAME\n%s \\- %s\n", strings.ToUpper(name), date, version, name, escape(summary))
		return p
	}
	summary, description, _ := strings.Cut(app.Help, "\n")
	root := begin(app.Name, summary)
	root.WriteString(".SH SYNOPSIS\n.B blixard\nCOMMAND [flags]\n.SH DESCRIPTION\n")
	root.addVerbatim(description)
	root.WriteString(".SH FLAGS OF EVERY COMMAND\n")
	root.addFlags(app.Node)
	root.WriteString(".SH COMMANDS\n")
	for _, command := range app.Children {
		if command.Hidden {
			continue
		}
		name := app.Name + "-" + command.Name
		root.addItem(name+"(1)", command.Help)
		p := begin(name, command.Help)
		p.WriteString(".SH DESCRIPTION\n")
		for _, leaf := range command.Leaves(true) {
			p.addCommand(leaf)
		}
		if command.Leaf() {
			p.addCommand(command)
		}
		p.WriteString(".SH SEE ALSO\n.BR blixard (1)\n")
		pages[name+".1"] = p.String()
	}
	root.WriteString(".SH FILES\n")
	root.addItem("/etc/blixard/blixard.toml", "The configuration of this machine's node, which is the service blixard.service.")
	root.addItem("/var/lib/blixard", "The VMs, their disks and the state of the cluster.")
	root.addItem("/usr/share/doc/blixard", "The documentation. Begin with install.md.")
	pages[app.Name+".1"] = root.String()
	return pages
}

// page is the source of a man page; see man(7).
type page struct{ strings.Builder }

func (p *page) addCommand(n *kong.Node) {
	fmt.Fprintf(p, ".SS %s\n.B blixard %s\n.PP\n%s\n", escape(n.FullPath()), escape(n.Summary()), escape(n.Help))
	p.addVerbatim(n.Detail)
	for _, arg := range n.Positional {
		p.addItem(arg.Summary(), arg.Help)
	}
	p.addFlags(n)
}

func (p *page) addFlags(n *kong.Node) {
	for _, f := range n.Flags {
		if !f.Hidden {
			p.addItem(f.String(), kong.DefaultHelpValueFormatter(f.Value))
		}
	}
}

func (p *page) addItem(term, text string) {
	fmt.Fprintf(p, ".TP\n\\fB%s\\fR\n%s\n", escape(term), escape(text))
}

func (p *page) addVerbatim(text string) {
	if text = strings.TrimSpace(text); text != "" {
		fmt.Fprintf(p, ".PP\n.nf\n%s\n.fi\n", escape(text))
	}
}

// escape keeps roff from interpreting a text. \& hides a dot or an apostrophe at the start of a line.
func escape(text string) string {
	return `\&` + strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, `"`, `\(dq`, "\n", "\n\\&").Replace(text)
}
