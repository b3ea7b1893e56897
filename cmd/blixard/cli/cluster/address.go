package cluster

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// AddressCmd is 'blixard address'.
type AddressCmd struct {
	Create addressCreateCmd `cmd:"" help:"Create floating addresses. One host in the subnet holds each, and offers all published ports at it."`
	List   addressListCmd   `cmd:"" aliases:"ls" help:"List floating addresses and their hosts."`
	Update addressUpdateCmd `cmd:"" help:"Change the service that floating addresses follow."`
	Delete addressDeleteCmd `cmd:"" aliases:"rm" help:"Delete floating addresses."`
}

type addressCreateCmd struct {
	Addresses []string `arg:"" name:"address" help:"Free IPv4 or IPv6 addresses in a subnet of the hosts, such as 192.168.1.50."`
	Service   string   `placeholder:"[PROJECT/]NAME" help:"Keep the addresses on a host with a healthy replica of this service, which then sees its clients' addresses."`
}

func (c *addressCreateCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeAll(c.Addresses, nil, func(id, address string) (*cmdclient.Change, error) {
		added, err := cli.API.Address.AddAddress(cli.Context(), &blixardv1.AddAddressRequest{RequestId: id, Address: address, Service: c.Service})
		if err != nil {
			return nil, err
		}
		return awaitHolder(cli, "create", added), nil
	})
}

type addressUpdateCmd struct {
	Addresses []string `arg:"" name:"address" help:"Floating addresses." predictor:"address"`
	Service   string   `required:"" placeholder:"[PROJECT/]NAME" help:"Service whose healthy replicas the addresses follow; with none, they follow the ingress."`
}

func (c *addressUpdateCmd) Run(cli *cmdclient.Client) error {
	service := c.Service
	if service == "none" {
		service = ""
	}

	return cli.ChangeAll(c.Addresses, nil, func(id, address string) (*cmdclient.Change, error) {
		updated, err := cli.API.Address.UpdateAddress(cli.Context(), &blixardv1.UpdateAddressRequest{RequestId: id, Address: address, Service: service})
		if err != nil {
			return nil, err
		}
		return awaitHolder(cli, "update", updated), nil
	})
}

// awaitHolder returns a change that waits until a host holds an address. verb names the command.
func awaitHolder(cli *cmdclient.Client, verb string, last *blixardv1.Address) *cmdclient.Change {
	address := last.GetAddress()
	get := func() (*blixardv1.Address, error) {
		return cli.API.Address.GetAddress(cli.Context(), &blixardv1.GetAddressRequest{Address: address})
	}
	check := func(current *blixardv1.Address) (state string, ended bool, err error) {
		if current.GetUid() != last.GetUid() {
			return "", true, &failure.Failure{
				Code: failure.ExitError,
				What: verb + " " + address,
				Why:  cmdclient.GoneReason,
				Next: "blixard address list",
			}
		}
		last = current

		status := current.GetStatus()
		if status.GetPhase() == blixardv1.AddressPhase_ADDRESS_PHASE_IN_USE {
			return "", true, withdrawAddress(cli, current)
		}
		return status.GetMessage(), status.GetPhase() == blixardv1.AddressPhase_ADDRESS_PHASE_HELD, nil
	}

	wait := cmdclient.NewWait(verb+" "+address, "blixard address list", get, check)
	return wait.Change(func(bool) output.Result { return output.Result{Message: last, Table: addressTable(last)} })
}

// withdrawAddress deletes an address at which another machine answers, and returns the refusal.
func withdrawAddress(cli *cmdclient.Client, address *blixardv1.Address) error {
	refusal := &failure.Failure{
		Code: failure.ExitConflict,
		What: "the address " + address.GetAddress() + " is in use",
		Why:  address.GetStatus().GetMessage(),
		Next: "use an address that no machine has, outside the range of the DHCP server",
	}

	_, err := cli.API.Address.DeleteAddress(cli.Context(), &blixardv1.DeleteAddressRequest{
		RequestId: client.NewRequestID(address.GetRevision()),
		Address:   address.GetAddress(),
		Uid:       address.GetUid(),
	})
	if err != nil {
		refusal.Next = "run 'blixard address delete " + advice.Word(address.GetAddress()) + "', and " + refusal.Next
	}
	return refusal
}

func addressTable(list ...*blixardv1.Address) output.Table {
	table := output.Table{Head: []string{"ADDRESS", "PHASE", "HELD BY", "SERVICE", "HELD FOR", "AGE", "MESSAGE"}}
	for _, address := range list {
		status := address.GetStatus()
		table.AddRow(address.GetAddress(),
			address.GetAddress(),
			output.CamelCase(status.GetPhase().String(), "ADDRESS_PHASE_"),
			status.GetNode(),
			address.GetService(),
			output.Age(status.GetMoveTime()),
			output.Age(address.GetCreateTime()),
			status.GetMessage(),
		)
	}
	return table
}

type addressListCmd struct {
	Stale bool `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *addressListCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.API.Address.ListAddresses(cli.Context(), &blixardv1.ListAddressesRequest{Stale: c.Stale})
	if err != nil {
		return err
	}
	return cli.Print(all, addressTable(all.GetAddresses()...))
}

type addressDeleteCmd struct {
	Addresses []string `arg:"" name:"address" help:"Floating addresses." predictor:"address"`
}

func (c *addressDeleteCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeEach(c.Addresses, func(address string) error {
		return cli.RunChange(func(id string) error {
			deleted, err := cli.API.Address.DeleteAddress(cli.Context(), &blixardv1.DeleteAddressRequest{RequestId: id, Address: address})
			if err != nil {
				return err
			}
			if cli.Format.IsTable() {
				fmt.Fprintf(cli.Out, "Address %s is deleted\n", deleted.GetAddress())
				return nil
			}
			return cli.Print(deleted, addressTable(deleted))
		})
	})
}
