streams: [{name: BILLING, subjects: [billing.>]}]
subscriptions: [{stream: ORDERS, subjects: [orders.>]}]
subjects: [{subject: orders.>, ordered: true}]
worker:
  handlers: [{subject: orders.>, sql: public.book, give_up_after: 1d}]
