package host

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// JoinCmd is 'blixard cluster join'.
type JoinCmd struct {
	Token string `arg:"" help:"Token from 'blixard node invite', or - for standard input."`
	cluster.AdvertiseFlag
	NodeFlags
}

// LocalNode leaves the flags out. The node applies them when it is admitted.
func (c *JoinCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways, NoInit: true}
}

func (c *JoinCmd) Run(g *cmdclient.Flags, t *output.Terminal, open cmdclient.Opener) error {
	token, err := cluster.ReadToken(t, c.Token, cluster.JoinCommand)
	if err != nil {
		return err
	}
	request := &blixardv1.JoinClusterRequest{
		Token:       token.String(),
		Advertise:   c.Advertise,
		Allow:       c.Allow,
		AllowInputs: c.AllowInput,
	}
	if len(g.Server) == 0 { // a node that this command starts would get these variables, too
		request.Allow = orVariable(c.Allow, "BLIXARD_ALLOW")
		request.AllowInputs = orVariable(c.AllowInput, "BLIXARD_ALLOW_INPUTS")
	}

	cli, err := open()
	if err != nil {
		return err
	}
	machine := localMachine(t)
	flagsBefore := machine.StoredFlags()

	end := allowShutdown(cli) // the invitation may be from the restored cluster of this node
	joined, err := cli.API.Cluster.JoinCluster(cli.Context(), request)
	end()
	if err != nil {
		return cluster.AdviseInvitation(err, "blixard node invite")
	}
	noteDroppedFlags(t, machine, flagsBefore)

	if err := awaitMember(cli, joined, untilReady); err != nil {
		return err
	}

	name := joined.GetStatus().GetNode()
	switch {
	case t.Format.IsData():
		return cli.PrintData(joined)
	case g.Wait:
		fmt.Fprintf(t.Out, "Joined cluster %s as %s.\n", joined.GetId(), name)
	default:
		fmt.Fprintf(t.Out, "Cluster %s has admitted this node as %s. 'blixard node list' shows when it is ready.\n", joined.GetId(), name)
	}
	return nil
}

// noteDroppedFlags prints the stored flags that the node had before it joined, and no longer has.
func noteDroppedFlags(t *output.Terminal, machine *local.Machine, before []string) {
	after := machine.StoredFlags()
	var dropped []string
	for _, flag := range before {
		if !slices.Contains(after, flag) {
			dropped = append(dropped, flag)
		}
	}

	if len(dropped) > 0 {
		fmt.Fprintf(t.Err, "This node has left its earlier cluster, and no longer has %s. They are set in %s.\n",
			strings.Join(dropped, " "), machine.SettingsFile)
	}
}

// orVariable returns the values of a flag, or else those of a variable.
func orVariable(values []string, name string) []string {
	if text := os.Getenv(name); len(values) == 0 && text != "" {
		return strings.Split(text, ",")
	}
	return values
}
