// Package ruleset reads the firewall of a host from nftables, and predicts what it does with a new connection.
// ufw, firewalld, Docker and iptables-nft all keep their rules there.
//
// A host can't send itself a packet that arrives from outside, so the package follows the rules as the kernel would.
// Parts of the packet are unknown, such as the client's port, and so are rare expressions. A rule that depends on one
// of them may match or not, and both ways are followed. The result is the set of possible fates:
//
//	Passes            each such packet is accepted
//	Dropped           no such packet is accepted
//	Passes | Dropped  the package can't tell
//
// The package decodes the kernel's messages itself. Package nftables omits the expressions that it doesn't support,
// which would turn a narrow rule into a wide one, and it fails on 'ct original'.
package ruleset
