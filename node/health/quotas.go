package health

import (
	"cmp"
	"fmt"

	"rfs/raftmeta/attr"
)

// fullQuotas reports the quotas that are nearly used up.
func fullQuotas(p *Picture) (out []Problem) {
	for i := range p.Replicas {
		for _, a := range p.Replicas[i].FullQuotas {
			out = append(out, p.fullQuota(&a))
		}
	}
	return out
}

func (p *Picture) fullQuota(a *attr.Account) Problem {
	x := Problem{Severity: Info, Name: "quota_nearly_full", Subject: cmp.Or(p.Paths[a.Dir], a.Name()), Remedy: "remove files, or raise the limit", Command: "rfs quota ls"}
	if uid, gid := a.Owner(); uid != nil {
		x.Command += fmt.Sprint(" --user ", *uid)
	} else if gid != nil {
		x.Command += fmt.Sprint(" --group ", *gid)
	} else if x.Subject[0] == '/' {
		x.Command += " " + Quote(x.Subject)
	}
	x.Text = fmt.Sprintf("%.0f%% of the quota of %s is used", 100*a.Full(), x.Subject)
	return x
}
