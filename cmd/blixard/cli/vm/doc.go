// Package vm has the commands for VMs: 'blixard vm', and those with Docker's names, such as run, exec and ps.
//
// Most commands request a change of each VM and wait for a condition, with cmdclient.ChangeVMs. Commands
// that take a spec build it with package draft.
package vm
