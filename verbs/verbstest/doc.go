// Package verbstest is the test suite for providers of verbs: the simulated network
// (verbs/sim), RoCE in software (verbs/roce), the C fake of libibverbs (cgo/ibverbs/fake), and
// real devices, soft-RoCE among them.
//
//	endpoint a                      endpoint b
//	Context PD MR 16 MiB CQ QP <--> QP CQ MR PD Context
package verbstest
