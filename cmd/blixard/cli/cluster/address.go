package cluster

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// AddressCmd is 'blixard address'.
type AddressCmd struct {
	Add    addressAddCmd    `cmd:"" help:"Add floating addresses. One host in the subnet holds each, and offers all published ports at it."`
	List   addressListCmd   `cmd:"" aliases:"ls" help:"List floating addresses and their hosts."`
	Delete addressDeleteCmd `cmd:"" aliases:"rm" help:"Delete floating addresses."`
}

type addressAddCmd struct {
	Addresses []string `arg:"" name:"address" help:"Free IPv4 or IPv6 addresses in a subnet of the hosts, such as 192.168.1.50."`
}

func (c *addressAddCmd) Run(s *session.Session) error {
	return s.ChangeAll(c.Addresses, nil, func(id, address string) (*session.Change, error) {
		last, err := s.API.Address.AddAddress(s.Context(), &blixardv1.AddAddressRequest{RequestId: id, Address: address})
		if err != nil {
			return nil, err
		}
		get := func() (*blixardv1.Address, error) {
			return s.API.Address.GetAddress(s.Context(), &blixardv1.GetAddressRequest{Address: address})
		}
		wait := session.NewWait("add "+address, "blixard address list", get, func(now *blixardv1.Address) (string, bool, error) {
			if now.GetUid() != last.GetUid() {
				return "", true, &failure.Failure{Code: failure.ExitError, What: "add " + address, Why: session.GoneReason, Next: "blixard address list"}
			}
			last = now
			if now.GetStatus().GetPhase() == blixardv1.AddressPhase_ADDRESS_PHASE_IN_USE {
				return "", true, withdrawAddress(s, now)
			}
			return now.GetStatus().GetMessage(), now.GetStatus().GetPhase() == blixardv1.AddressPhase_ADDRESS_PHASE_HELD, nil
		})
		return wait.Change(func(bool) output.Result { return output.Result{Message: last, Table: addressTable(last)} }), nil
	})
}

// withdrawAddress deletes an address at which another machine answers, and returns the refusal.
func withdrawAddress(s *session.Session, a *blixardv1.Address) error {
	refusal := &failure.Failure{
		Code: failure.ExitConflict, What: "the address " + a.GetAddress() + " is in use", Why: a.GetStatus().GetMessage(),
		Next: "use an address that no machine has, outside the range of the DHCP server",
	}
	_, err := s.API.Address.DeleteAddress(s.Context(), &blixardv1.DeleteAddressRequest{
		RequestId: client.NewRequestID(a.GetRevision()), Address: a.GetAddress(), Uid: a.GetUid(),
	})
	if err != nil {
		refusal.Next = "run 'blixard address delete " + a.GetAddress() + "', and " + refusal.Next
	}
	return refusal
}

func addressTable(list ...*blixardv1.Address) output.Table {
	t := output.Table{Head: []string{"ADDRESS", "PHASE", "NODE", "MOVED", "AGE", "MESSAGE"}}
	for _, a := range list {
		st := a.GetStatus()
		phase := output.CamelCase(st.GetPhase().String(), "ADDRESS_PHASE_")
		t.AddRow(a.GetAddress(), a.GetAddress(), phase, st.GetNode(), output.Age(st.GetMoveTime()), output.Age(a.GetCreateTime()), st.GetMessage())
	}
	return t
}

type addressListCmd struct {
	Stale bool `help:"Read the local state of the server, which may lag behind."`
}

func (c *addressListCmd) Run(s *session.Session) error {
	all, err := s.API.Address.ListAddresses(s.Context(), &blixardv1.ListAddressesRequest{Stale: c.Stale})
	if err != nil {
		return err
	}
	return s.Print(all, addressTable(all.GetAddresses()...))
}

type addressDeleteCmd struct {
	Addresses []string `arg:"" name:"address" help:"Floating addresses." predictor:"address"`
}

func (c *addressDeleteCmd) Run(s *session.Session) error {
	return s.ChangeEach(c.Addresses, func(address string) error {
		return s.RunChange(func(id string) error {
			r, err := s.API.Address.DeleteAddress(s.Context(), &blixardv1.DeleteAddressRequest{RequestId: id, Address: address})
			if err != nil {
				return err
			}
			if s.Format.IsTable() {
				fmt.Fprintf(s.Out, "Address %s is deleted\n", r.GetAddress())
				return nil
			}
			return s.Print(r, addressTable(r))
		})
	})
}
