package ruleset

import (
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// attributes are those of a netlink message, or of a nested attribute. A missing attribute reads as a zero value.
type attributes []netlink.Attribute

func parseAttributes(data []byte) attributes {
	list, _ := netlink.UnmarshalAttributes(data) // the kernel has encoded them
	return list
}

func (a attributes) bytes(kind uint16) []byte {
	for _, attribute := range a {
		if attribute.Type&^netlink.Nested == kind {
			return attribute.Data
		}
	}
	return nil
}

func (a attributes) has(kind uint16) bool          { return len(a.bytes(kind)) > 0 }
func (a attributes) text(kind uint16) string       { return unix.ByteSliceToString(a.bytes(kind)) }
func (a attributes) nested(kind uint16) attributes { return parseAttributes(a.bytes(kind)) }

// constant returns the bytes of a nested NFTA_DATA_VALUE.
func (a attributes) constant(kind uint16) []byte { return a.nested(kind).bytes(unix.NFTA_DATA_VALUE) }

func (a attributes) number(kind uint16) uint32 {
	if data := a.bytes(kind); len(data) == 4 {
		return binary.BigEndian.Uint32(data)
	}
	return 0
}

func (a attributes) list(kind uint16) (items []attributes) {
	for _, item := range a.nested(kind) {
		items = append(items, parseAttributes(item.Data))
	}
	return items
}

func textAttribute(kind uint16, text string) netlink.Attribute {
	return netlink.Attribute{Type: kind, Data: []byte(text + "\x00")}
}

// dump returns the objects that a request such as NFT_MSG_GETRULE lists.
func dump(conn *netlink.Conn, request int, family nftables.TableFamily, filter ...netlink.Attribute) ([]attributes, error) {
	encoded, err := netlink.MarshalAttributes(filter)
	if err != nil {
		return nil, err
	}

	head := []byte{byte(family), unix.NFNETLINK_V0, 0, 0} // struct nfgenmsg
	answers, err := conn.Execute(netlink.Message{
		Header: netlink.Header{Type: netlink.HeaderType(unix.NFNL_SUBSYS_NFTABLES<<8 | request), Flags: netlink.Request | netlink.Dump},
		Data:   append(head, encoded...),
	})
	if err != nil {
		return nil, err
	}

	var objects []attributes
	for _, answer := range answers {
		objects = append(objects, parseAttributes(answer.Data[len(head):]))
	}
	return objects, nil
}
