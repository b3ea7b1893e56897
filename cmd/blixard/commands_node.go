package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *NodeListCmd) Run(g *Globals, s *session) error {
	all, err := s.listNodes(c.Stale)
	if err != nil {
		return err
	}
	return s.printResult(g, all, func() table { return nodeTable(all.GetNodes(), time.Now()) })
}

func (s *session) listNodes(stale bool) (*blixardv1.ListNodesResponse, error) {
	return fetchAllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return s.API.Node.ListNodes(s.ctx, &blixardv1.ListNodesRequest{PageToken: token, Stale: stale})
	})
}

func (s *session) getNode(name string) (*blixardv1.Node, error) {
	r, err := s.API.Node.GetNode(s.ctx, &blixardv1.GetNodeRequest{Name: name})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// vmsOn returns the names of the VMs on a node.
func (s *session) vmsOn(node string, stale bool) ([]string, error) {
	all, err := fetchAllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return s.API.VM.ListVMs(s.ctx, &blixardv1.ListVMsRequest{PageToken: token, Node: node, Stale: stale})
	})
	return resourceNames(all.GetVms()), err
}

func (c *NodeGetCmd) Run(g *Globals, t *terminal, s *session) error {
	n, err := s.API.Node.GetNode(s.ctx, &blixardv1.GetNodeRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	err = s.printResult(g, n, func() table {
		tab := nodeTable([]*blixardv1.Node{n}, time.Now())
		if why := n.GetStatus().GetMessage(); why != "" {
			tab.notes = append(tab.notes, "accepts no new VMs: "+why)
		}
		if labels := labelText(n.GetLabels()); labels != "" {
			tab.notes = append(tab.notes, "labels: "+labels)
		}
		tab.notes = append(append(tab.notes, drainNotes(n)...), n.GetStatus().GetDetails()...)
		return tab
	})
	if err != nil || g.Output != "table" && g.Output != "wide" || n.GetStatus().GetVmCount() == 0 {
		return err
	}
	vms, err := s.vmsOn(n.GetName(), c.Stale)
	if err == nil && len(vms) > 0 {
		fmt.Fprintf(t.out, "\nVMs: %s\n", strings.Join(vms, " "))
	}
	return err
}

func (c *NodeCordonCmd) Run(s *session) error {
	return changeNodes(s, c.Names, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.CordonNode(s.ctx, &blixardv1.CordonNodeRequest{RequestId: id, Name: name})
	})
}

func (c *NodeUncordonCmd) Run(s *session) error {
	return changeNodes(s, c.Names, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.UncordonNode(s.ctx, &blixardv1.UncordonNodeRequest{RequestId: id, Name: name})
	})
}

func (c *NodeLabelCmd) Run(s *session) error {
	set, mask := map[string]string{}, []string{}
	for _, text := range c.Labels {
		key, value, sets := strings.Cut(text, "=")
		if sets {
			set[key] = value
		} else if key, sets = strings.CutSuffix(text, "-"); !sets || key == "" {
			return failure.Usagef("%s: want KEY=VALUE to set a label, or KEY- to remove it", text)
		}
		mask = append(mask, "labels."+key)
	}
	return changeNodes(s, []string{c.Name}, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.UpdateNode(s.ctx, &blixardv1.UpdateNodeRequest{RequestId: id, Name: name, Labels: set, UpdateMask: mask})
	})
}

func (c *NodeOffCmd) Run(g *Globals, t *terminal, s *session) error {
	if !g.Yes && !t.isInteractive() {
		return &failure.Failure{Code: failure.ExitUsage, What: "confirm-off needs a confirmation",
			Why:  "if the machine is not off, VMs that still run there run twice",
			Next: "check the machine; then blixard node confirm-off -y " + c.Name + " confirms it in a script"}
	}
	n, err := s.awaitUnreachable(c.Name, g.Wait)
	if err != nil {
		return err
	}
	warnOff(t, c.Name)
	if err := t.confirm(g, fmt.Sprintf("Is the machine of %s off?", c.Name)); err != nil {
		return err
	}
	return changeNodes(s, []string{c.Name}, func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.ConfirmNodeOff(s.ctx, &blixardv1.ConfirmNodeOffRequest{
			RequestId: id, Name: name, Uid: n.GetUid(), UnreachableSince: n.GetStatus().GetUnreachableSince()})
	})
}

// changeNodes requests a change of each node, and prints the nodes.
func changeNodes(s *session, names []string, ask func(id, name string) (*blixardv1.Node, error)) error {
	return s.changeAll(names, nil, func(id, name string) (*acceptedChange, error) {
		r, err := ask(id, name)
		if err != nil {
			return nil, err
		}
		return &acceptedChange{show: func() commandOutput {
			return commandOutput{message: r, table: nodeTable([]*blixardv1.Node{r}, time.Now())}
		}}, nil
	})
}
