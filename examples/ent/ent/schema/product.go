// Package schema defines the shop's tables for ent.
package schema

import (
	"entgo.io/ent"
	"entgo.io/ent/dialect/entsql"
	"entgo.io/ent/schema"
	"entgo.io/ent/schema/field"
)

// Product is a row of the table product.
type Product struct{ ent.Schema }

// Fields implements ent.Interface.
func (Product) Fields() []ent.Field {
	return []ent.Field{field.Int64("id"), field.Int64("stock"), field.Int64("shipped")}
}

// Annotations implements ent.Interface.
func (Product) Annotations() []schema.Annotation { return []schema.Annotation{entsql.Table("product")} }
