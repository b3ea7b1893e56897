// Package hardware reads what identifies this machine, and which of its PCI devices a VM can get.
package hardware
