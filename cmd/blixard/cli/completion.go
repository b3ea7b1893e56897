package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	kongcompletion "github.com/jotaen/kong-completion"
	"github.com/posener/complete"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A shell completes a command line by running this program with the line in COMP_LINE.
// The grammar's tag `predictor` names what an argument can be: a file, or one of the
// names in the cluster.

// completionCmd prints the shell code that registers the completion.
type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

// Help returns the detailed help text.
func (c *completionCmd) Help() string {
	return `Add one of these lines to the start-up file of your shell:

  source <(blixard completion bash)
  source <(blixard completion zsh)
  blixard completion fish | source`
}

func (c *completionCmd) Run(k *kong.Context, t *output.Terminal) error {
	// zsh completes nothing before compinit, which start-up files may call or not.
	if c.Shell == "zsh" {
		fmt.Fprintln(t.Out, "(( $+functions[compdef] )) || { autoload -Uz compinit && compinit; }")
	}
	completion := &kongcompletion.Completion{Shell: c.Shell, Code: true}
	return completion.Run(k)
}

// completionTimeout is short, because the shell blocks during a completion.
const completionTimeout = 2 * time.Second

// runCompletion prints completions if a shell has requested them, and reports whether it did.
func runCompletion(parser *kong.Kong) bool {
	if os.Getenv("COMP_LINE") == "" {
		return false
	}

	predictors := map[string]complete.Predictor{"file": complete.PredictFiles("*")}
	for kind, list := range nameListers {
		predictors[kind] = complete.PredictFunc(func(a complete.Args) []string { return completeNames(a.All, list) })
	}
	command, err := kongcompletion.Command(parser, kongcompletion.WithPredictors(predictors))
	if err != nil {
		panic(err) // the grammar itself is wrong
	}
	repeatLast(parser.Model.Node, command)

	completer := complete.New(parser.Model.Name, command)
	completer.Out = parser.Stdout
	return completer.Complete()
}

// maxRepeats is how many further values of a repeatable argument are completed.
const maxRepeats = 100

// repeatLast completes each of several names, not only the first.
func repeatLast(node *kong.Node, command complete.Command) {
	positional, _ := command.Args.(*kongcompletion.PositionalPredictor)
	last := len(node.Positional) - 1
	isRepeatable := last >= 0 && node.Positional[last].IsCumulative()
	if positional != nil && isRepeatable {
		repeats := slices.Repeat(positional.Predictors[last:], maxRepeats)
		positional.Predictors = append(positional.Predictors, repeats...)
	}

	for _, child := range node.Children {
		if sub, ok := command.Sub[child.Name]; ok {
			repeatLast(child, sub)
		}
	}
}

// completeNames lists names from the server that a command line selects, or returns nil on any
// error.
func completeNames(line []string, list func(*cmdclient.Client) ([]string, error)) []string {
	var flags cmdclient.Flags
	parser, err := kong.New(&flags, cmdclient.LongHelp, kong.Exit(func(int) {}), kong.Writers(io.Discard, io.Discard))
	if err != nil {
		return nil
	}
	if _, err := parser.Parse(connectionFlags(line)); err != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
	defer cancel()
	silent := &output.Terminal{In: strings.NewReader(""), Out: io.Discard, Err: io.Discard}
	cli, err := cmdclient.Open(ctx, &flags, silent, cmdclient.Demand{}, findLocalNode)
	if err != nil {
		return nil
	}
	defer cli.Close()

	names, _ := list(cli) // a completion cannot show errors
	return names
}

// connectionFlags returns the flags of a command line that select a server, with their values.
func connectionFlags(line []string) []string {
	wanted := []string{"--server", "--context", "--tls-cert", "--tls-key", "--tls-ca"}
	var flags []string
	for i, word := range line {
		name, _, hasValue := strings.Cut(word, "=")
		if !slices.Contains(wanted, name) {
			continue
		}

		flags = append(flags, word)
		if !hasValue && i+1 < len(line) {
			flags = append(flags, line[i+1])
		}
	}
	return flags
}

// staleRead lets a server answer a completion from its local state, which needs no quorum.
const staleRead = true

// nameListers maps each predictor to the function that lists its names.
var nameListers = map[string]func(*cmdclient.Client) ([]string, error){
	"vm": func(cli *cmdclient.Client) ([]string, error) {
		r, err := cli.ListVMs(nil, staleRead)
		return cmdclient.Names(r.GetVms()), err
	},
	"node": func(cli *cmdclient.Client) ([]string, error) {
		all, err := cli.ListNodes(staleRead)
		return cmdclient.Names(all.GetNodes()), err
	},
	"volume": func(cli *cmdclient.Client) ([]string, error) {
		all, err := cli.ListVolumes(staleRead)
		return cmdclient.Names(all.GetVolumes()), err
	},
	"secret": func(cli *cmdclient.Client) ([]string, error) {
		all, err := cli.API.Secret.ListSecrets(cli.Context(), &blixardv1.ListSecretsRequest{Stale: staleRead})
		return cmdclient.Names(all.GetSecrets()), err
	},
	"snapshot": func(cli *cmdclient.Client) ([]string, error) {
		all, err := cli.ListSnapshots("", staleRead)
		return cmdclient.Names(all.GetSnapshots()), err
	},
	"network": func(cli *cmdclient.Client) ([]string, error) {
		all, err := cli.ListNetworks(staleRead)
		return cmdclient.Names(all.GetNetworks()), err
	},
	"address": func(cli *cmdclient.Client) (list []string, err error) {
		all, err := cli.API.Address.ListAddresses(cli.Context(), &blixardv1.ListAddressesRequest{Stale: staleRead})
		for _, a := range all.GetAddresses() {
			list = append(list, a.GetAddress())
		}
		return list, err
	},
	"image": func(cli *cmdclient.Client) ([]string, error) {
		all, err := cli.ListImages(staleRead)
		return cmdclient.Names(all.GetImages()), err
	},
}
