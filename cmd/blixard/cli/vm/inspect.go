package vm

import (
	"fmt"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// InspectCmd is 'blixard inspect'.
type InspectCmd struct {
	Names  []string `arg:"" name:"name" help:"Names of VMs, images or volumes." predictor:"vm"`
	Format string   `short:"f" placeholder:"TEMPLATE" help:"Go template with Docker's fields, such as '{{.State.Status}}' (default: JSON)."`
	Type   string   `enum:",container,image,volume" default:"" placeholder:"TYPE" help:"Look only for a container, an image or a volume."`
}

func (c *InspectCmd) Run(cli *cmdclient.Client) error {
	return docker.Inspect(cli, c.Names, c.Format, func(name string) (any, error) { return c.find(cli, name) })
}

// inspectors has the function for each value of --type.
var inspectors = map[string]func(cli *cmdclient.Client, name string) (any, error){
	"container": docker.InspectVM,
	"image":     docker.InspectImage,
	"volume":    docker.InspectVolume,
}

// find returns the fields of the first VM, image or volume with a name.
func (c *InspectCmd) find(cli *cmdclient.Client, name string) (any, error) {
	if c.Type != "" {
		return inspectors[c.Type](cli, name)
	}

	for _, kind := range []string{"container", "image", "volume"} {
		object, err := inspectors[kind](cli, name)
		if !isUnknownName(err) {
			return object, err
		}
	}
	return nil, &failure.Failure{
		Code: failure.ExitNotFound,
		What: fmt.Sprintf("no VM, image or volume has the name %q", name),
		Next: "blixard ps -a",
	}
}

// isUnknownName reports whether a read has failed because no resource has the name, or none can have it.
func isUnknownName(err error) bool {
	code := connect.CodeOf(err)
	return code == connect.CodeNotFound || code == connect.CodeInvalidArgument
}

// PortCmd is 'blixard port'.
type PortCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
	Port string `arg:"" optional:"" help:"Port of the guest, such as 80 or 53/udp (default: all)."`
}

func (c *PortCmd) Run(cli *cmdclient.Client) error {
	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}

	var lines strings.Builder
	for _, p := range docker.OpenPorts(vm) {
		host := specfile.FormatHostPorts(&blixardv1.PortForward{Address: p.Address, HostPort: p.Host})
		if c.Port == "" {
			fmt.Fprintln(&lines, p.Guest, "->", host)
		} else if p.Guest == c.Port || p.Guest == c.Port+"/tcp" {
			fmt.Fprintln(&lines, host)
		}
	}

	if c.Port != "" && lines.Len() == 0 {
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: "the VM " + c.Name + " does not publish the port " + c.Port,
			Next: "blixard port " + c.Name,
		}
	}
	return cli.PrintText(vm, vm.Name, lines.String())
}
