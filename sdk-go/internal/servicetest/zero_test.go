package servicetest

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/config"
	"github.com/folkmoot/folkmoot/sdk-go/httptransport"
	"github.com/folkmoot/folkmoot/sdk-go/registry"
)

// zeroValues has each exported type with methods, as a pointer if the methods take one.
var zeroValues = []any{
	&folkmoot.Client{}, &folkmoot.Session{}, &folkmoot.Mutex{}, &folkmoot.Election{}, &folkmoot.Observer{},
	&folkmoot.Fence{}, &folkmoot.Guard{}, &folkmoot.Leadership{}, &folkmoot.Tick{}, &folkmoot.Partition{},
	&folkmoot.Error{}, folkmoot.Token{}, folkmoot.Code(""), folkmoot.SessionState(""),
	registry.Registry{}, registry.Instance{}, &registry.Registration{}, &registry.Subscription{},
	&registry.Balancer{}, &registry.Pick{}, &registry.Ranking{}, &config.Reader[int]{}, &httptransport.Transport{},
}

func TestZeroValuesHasEveryTypeWithMethods(t *testing.T) {
	isListed := map[string]bool{}
	for _, value := range zeroValues {
		name, _, _ := strings.Cut(reflect.Indirect(reflect.ValueOf(value)).Type().String(), "[")
		isListed[name] = true
	}

	inRoot, _ := filepath.Glob("../../*.go")
	inPackages, _ := filepath.Glob("../../*/*.go")
	for _, path := range slices.Concat(inRoot, inPackages) {
		// A zero folkmoottest.Store has no test that it could fail, so a panic is its report.
		if strings.HasSuffix(path, "_test.go") || strings.Contains(path, "folkmoottest") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, declaration := range file.Decls {
			if name := receiverOf(declaration); ast.IsExported(name) && !isListed[file.Name.Name+"."+name] {
				t.Errorf("add %s.%s to zeroValues", file.Name, name)
			}
		}
	}
}

// receiverOf returns the type of an exported method, or "".
func receiverOf(declaration ast.Decl) string {
	if method, ok := declaration.(*ast.FuncDecl); ok && method.Recv != nil && method.Name.IsExported() {
		for node := range ast.Preorder(method.Recv.List[0].Type) {
			if name, ok := node.(*ast.Ident); ok {
				return name.Name
			}
		}
	}
	return ""
}

// callWithZeros passes ctx, and the zero value for each other argument and for one option. It also runs the iterators
// that it receives.
func callWithZeros(ctx context.Context, t *testing.T, name string, function reflect.Value) {
	defer func() {
		if cause := recover(); cause != nil {
			t.Errorf("%s panics: %v", name, cause)
		}
	}()

	var arguments []reflect.Value
	for parameter := range function.Type().Ins() {
		if parameter == reflect.TypeFor[context.Context]() {
			arguments = append(arguments, reflect.ValueOf(&ctx).Elem())
		} else {
			arguments = append(arguments, reflect.Zero(parameter))
		}
	}
	if last := len(arguments) - 1; function.Type().IsVariadic() {
		function.Call(arguments[:last])
		arguments[last] = reflect.Zero(arguments[last].Type().Elem())
	}

	for _, result := range function.Call(arguments) {
		if result.Kind() == reflect.Func {
			for range result.Seq() {
				break
			}
		}
		if txn, isTxn := result.Interface().(clientv3.Txn); isTxn {
			txn.Else().If(clientv3.Cmp{}).If().Commit()
			txn.Then(clientv3.Op{}).Commit()
		}
	}
}

func callMethods(ctx context.Context, t *testing.T, receiver reflect.Value) {
	for method, function := range receiver.Methods() {
		name := receiver.Type().String() + "." + method.Name
		// The other methods should meet an open handle.
		if method.Name == "Close" {
			defer callWithZeros(ctx, t, name, function)
		} else {
			callWithZeros(ctx, t, name, function)
		}
	}
}

func TestNoMethodPanicsOnANilOrZeroReceiver(t *testing.T) {
	var noClient *folkmoot.Client
	for _, ctx := range []context.Context{nil, t.Context()} {
		for _, value := range append(zeroValues, noClient.KV()) {
			callMethods(ctx, t, reflect.ValueOf(value))
			callMethods(ctx, t, reflect.Zero(reflect.TypeOf(value)))
		}
		for _, function := range []any{registry.New, registry.Default, registry.ContextWithHashKey, httptransport.New, config.Watch[int]} {
			callWithZeros(ctx, t, reflect.TypeOf(function).String(), reflect.ValueOf(function))
		}
	}
}

func TestNoMethodPanicsOnZeroArguments(t *testing.T) {
	f := newFixture(t)
	var handles []any
	add := func(handle any, err error) {
		f.ok(err)
		handles = append(handles, handle)
	}
	session, err := f.client.NewSession(f.ctx)
	f.ok(err)
	add(f.client.Lock(f.ctx, "lock"))
	add(session.Election("won").Campaign(f.ctx, ""))
	add(f.client.Observe(f.ctx, "won"))
	add(f.services.Subscribe(f.ctx, service))
	add(f.services.Balancer(f.ctx, service, registry.P2C))
	add(config.Watch[struct{}](f.ctx, f.client, "shop"))
	handles = append(handles, f.httpClient(registry.P2C).Transport, f.register("a", refusingAddress), f.services,
		session.Mutex("mutex"), session.Election("open"), session, f.client.KV(), f.client)

	for _, handle := range handles {
		for _, ctx := range []context.Context{f.ctx, nil} {
			callMethods(ctx, t, reflect.ValueOf(handle))
		}
	}
}

func TestAZeroOperationRefusesItsWholeTransaction(t *testing.T) {
	f := newFixture(t)
	guard, err := f.client.Lock(f.ctx, "lock")
	f.ok(err)
	for _, begin := range []func(context.Context) clientv3.Txn{guard.Txn, f.client.KV().Txn} {
		for _, bad := range []clientv3.Op{{}, clientv3.OpTxn(nil, nil, []clientv3.Op{{}})} {
			_, err := begin(f.ctx).Then(clientv3.OpPut("key", ""), bad).Commit()
			f.failsWith(err, folkmoot.ErrInvalidArgument)
		}
	}
}
