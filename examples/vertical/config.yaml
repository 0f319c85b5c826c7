# Vertical learning: four parties have 16 of the 64 pixels of each digit, and another actor has the labels.
profiles: [{name: owner}, {name: party, count: 4}]
roles:
  owner:
    owner:
      class: vertical.LabelOwner
      impl:
        labels: {constructor: vertical.digit_labels}
  party.:
    party:
      class: vertical.Party
      options: {lr: 0.5}
      impl:
        columns: {constructor: vertical.digit_columns, constructor_args: {party: '$c[0-3]', parties: 4}}
relationship_rules:
  owner: {party: party.}
  conductor: {owner: owner}
experiment:
  commands: [call owner train epochs=20]
